//! Divides the tables and indexes of a database into batches of similar cost, which sessions can check at once.

use std::cmp::Reverse;
use std::collections::BTreeMap;

/// A backend keeps about 13 kB for each relation that it has opened, so it checks only this many.
const MAX_RELATIONS: usize = 500;
/// The check of a table also reads its TOAST values. With ranges of 32 MB, those are usually still cached from
/// the check of the same share of the TOAST table.
const RANGE_BLOCKS: u64 = 4096;
/// Each batch costs a login, so a database has only about this many, unless they would exceed [`MAX_BLOCKS`].
const USUAL_BATCHES: u64 = 16;
const MAX_BLOCKS: u64 = 131_072;
/// A block of an index costs about as much as this many of a table: it has more entries, and each is compared.
const INDEX_BLOCK_COST: u64 = 4;

#[derive(Debug, Clone, Copy)]
pub(super) struct Relation {
    pub(super) oid: u32,
    pub(super) is_index: bool,
    /// The table of a TOAST table, and otherwise the relation itself.
    pub(super) owner: u32,
    pub(super) blocks: u64,
}

impl Relation {
    fn block_cost(self) -> u64 {
        if self.is_index { INDEX_BLOCK_COST } else { 1 }
    }
}

/// A table is in `tables` once for each of its ranges, whose bounds are at the same place in the next two lists.
#[derive(Debug, Default)]
pub(super) struct Batch {
    pub(super) tables: Vec<u32>,
    pub(super) first_blocks: Vec<i64>,
    pub(super) last_blocks: Vec<i64>,
    pub(super) indexes: Vec<u32>,
    pub(super) blocks: u64,
    /// The estimated work, in blocks of a table.
    pub(super) cost: u64,
}

impl Batch {
    /// Adds one of `shares` equal parts of a relation. An empty relation is checked too, because its file may be missing.
    fn add(&mut self, relation: Relation, share: u64, shares: u64) {
        let (first, end) = (relation.blocks * share / shares, relation.blocks * (share + 1) / shares);
        self.blocks += end - first;
        self.cost += (end - first) * relation.block_cost();
        if relation.is_index {
            self.indexes.push(relation.oid);
        } else if first < end || (relation.blocks == 0 && share == 0) {
            self.tables.push(relation.oid);
            self.first_blocks.push(first.cast_signed());
            self.last_blocks.push(end.saturating_sub(1).cast_signed());
        }
    }

    fn relations(&self) -> usize {
        self.tables.len() + self.indexes.len()
    }
}

fn count_blocks(relations: &[Relation]) -> u64 {
    relations.iter().map(|relation| relation.blocks).sum()
}

pub(super) fn divide(relations: &[Relation]) -> Vec<Batch> {
    let cost: u64 = relations.iter().map(|relation| relation.blocks * relation.block_cost()).sum();
    let full = (cost / USUAL_BATCHES).clamp(RANGE_BLOCKS, MAX_BLOCKS);
    let mut by_owner: BTreeMap<(bool, u32), Vec<Relation>> = BTreeMap::new();
    for relation in relations {
        by_owner.entry((relation.is_index, relation.owner)).or_default().push(*relation);
    }
    let mut groups: Vec<_> = by_owner.into_iter().collect();
    groups.sort_by_key(|(_, group)| Reverse(count_blocks(group)));
    let (mut batches, mut batch) = (Vec::new(), Batch::default());
    for ((is_index, _), group) in groups {
        // The check of an index cannot be divided.
        let shares = if is_index { 1 } else { count_blocks(&group).div_ceil(RANGE_BLOCKS).max(1) };
        for share in 0..shares {
            for relation in &group {
                batch.add(*relation, share, shares);
            }
            if batch.cost >= full || batch.relations() >= MAX_RELATIONS {
                batches.push(std::mem::take(&mut batch));
            }
        }
    }
    if batch.relations() > 0 {
        batches.push(batch);
    }
    batches
}

#[cfg(test)]
mod tests {
    use super::*;

    fn table(oid: u32, owner: u32, blocks: u64) -> Relation {
        Relation { oid, is_index: false, owner, blocks }
    }

    #[test]
    fn every_block_of_a_table_is_in_one_range() {
        let tables =
            [table(1, 1, 1_000_003), table(2, 1, 0), table(3, 3, 7), table(4, 3, 50_001), table(5, 5, 1)];
        let batches = divide(&tables);
        assert!(batches.iter().all(|batch| batch.blocks < 80_000), "no table stays whole");
        let mut ends = BTreeMap::new();
        for batch in &batches {
            for ((oid, first), last) in batch.tables.iter().zip(&batch.first_blocks).zip(&batch.last_blocks) {
                assert_eq!(ends.insert(*oid, last + 1).unwrap_or(0), *first, "table {oid}");
            }
        }
        assert_eq!(ends.into_values().collect::<Vec<_>>(), [1_000_003, 1, 7, 50_001, 1]);
    }

    #[test]
    fn indexes_stay_whole_and_no_session_opens_too_many() {
        let index =
            |oid: u32| Relation { is_index: true, ..table(oid, oid, if oid == 9 { 1 << 20 } else { 1 }) };
        let batches = divide(&(0..1001).map(index).collect::<Vec<_>>());
        assert_eq!(batches.iter().map(Batch::relations).collect::<Vec<_>>(), [1, 500, 500]);
        assert_eq!(batches[0].indexes, [9]);
    }

    #[test]
    fn large_indexes_are_checked_by_different_sessions() {
        let index = |oid| Relation { is_index: true, ..table(oid, oid, 9000) };
        let batches = divide(&[table(1, 1, 170_000), index(2), index(3)]);
        assert!(batches.iter().all(|batch| batch.indexes.len() <= 1), "{batches:?}");
    }
}
