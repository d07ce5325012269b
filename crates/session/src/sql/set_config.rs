//! Judges a call of `set_config` by its arguments, which can be parameters.

use std::borrow::Cow;

use super::lexer::{Lexer, Token};
use super::{Kind, Statement};
use crate::deeds::Deeds;
use crate::message::Fields;

/// Further calls in one text are judged without their parameters.
const MAX_BOUND: usize = 256;
const SYNCHRONOUS_COMMIT: &str = "synchronous_commit";

#[derive(Debug, Clone, PartialEq, Eq)]
enum Argument<Text> {
    Literal(Text),
    /// Counted from 0.
    Parameter(usize),
    Computed,
}

/// The setting's name, its value, and whether it is local.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct SetConfig([Argument<Vec<u8>>; 3]);

/// With `is_bound`, the text's parameters come from a Bind, so [`Statement::bind`] can judge the call.
pub(super) fn record(mut tokens: Lexer<'_>, is_bound: bool, found: &mut Statement) {
    let arguments = (*b",,)").map(|end| read_argument(&mut tokens, end));
    let [name, _, is_local] = &arguments;
    let needs_parameters = [name, is_local].iter().any(|it| matches!(it, Argument::Parameter(_)));
    if is_bound && needs_parameters && found.usage.bound_settings.len() < MAX_BOUND {
        found.usage.bound_settings.push(SetConfig(arguments.map(|argument| match argument {
            Argument::Literal(text) => Argument::Literal(text.into_owned()),
            Argument::Parameter(index) => Argument::Parameter(index),
            Argument::Computed => Argument::Computed,
        })));
    } else {
        judge(&arguments, &[], found);
    }
}

fn judge(arguments: &[Argument<impl AsRef<[u8]>>; 3], parameters: &[&[u8]], found: &mut Statement) {
    let [name, value, is_local] = arguments.each_ref().map(|argument| match argument {
        Argument::Literal(text) => Some(text.as_ref()),
        Argument::Parameter(index) => parameters.get(*index).copied(),
        Argument::Computed => None,
    });
    if name.is_none_or(|name| is_any(name, &[SYNCHRONOUS_COMMIT])) && !value.is_some_and(is_durable) {
        found.usage.deeds |= Deeds::LOWERS_DURABILITY;
    }
    found.usage.deeds |= Deeds::SEEDS.only_if(name.is_some_and(|name| is_any(name, &["seed"])));
    // The last is a parameter in binary format.
    if is_local.is_some_and(|it| is_any(it, &["t", "true", "on", "1", "\x01"])) {
        return;
    }
    (found.dirties, found.usage.cause) = (true, "set_config");
    match name {
        Some(name) => found.add_setting(&name.to_ascii_lowercase()),
        None => found.make_state_unknown(),
    }
}

/// What a `SET` does beyond its setting, even with `LOCAL`. `rest` is what follows the verb.
pub(super) fn deeds_of_set(mut rest: Lexer<'_>) -> Deeds {
    let _ = rest.accept(&["local"]) || rest.accept(&["session"]);
    let Some(name) = rest.read().identifier() else { return Deeds::NONE };
    let lowers = is_any(&name, &[SYNCHRONOUS_COMMIT])
        && match (rest.read(), rest.read()).1 {
            Token::String(value) => !is_durable(&value.decode()),
            value => !value.identifier().is_some_and(|value| is_durable(&value)),
        };
    Deeds::LOWERS_DURABILITY.only_if(lowers) | Deeds::SEEDS.only_if(is_any(&name, &["seed"]))
}

/// Whether commits wait for their standbys to flush with this value of `synchronous_commit`.
pub fn is_durable(value: &[u8]) -> bool {
    is_any(value, &["on", "remote_apply", "true", "yes"])
}

fn is_any(text: &[u8], words: &[&str]) -> bool {
    words.iter().any(|word| text.eq_ignore_ascii_case(word.as_bytes()))
}

/// Also reads the symbol `end`. Without that, it leaves no tokens, so that the later arguments count as computed.
fn read_argument<'a>(tokens: &mut Lexer<'a>, end: u8) -> Argument<Cow<'a, [u8]>> {
    let mut ahead = *tokens;
    let simple = match ahead.read() {
        Token::String(text) => Some(Argument::Literal(text.decode())),
        token @ Token::Word(word) if token.is("true") => Some(Argument::Literal(word.into())),
        Token::Parameter(digits) => str::from_utf8(digits)
            .ok()
            .and_then(|digits| digits.parse::<usize>().ok()?.checked_sub(1))
            .map(Argument::Parameter),
        _ => None,
    };
    if let Some(simple) = simple.filter(|_| read_behind_cast(&mut ahead) == Token::Symbol(end)) {
        *tokens = ahead;
        return simple;
    }
    let mut depth = 0_usize;
    loop {
        match tokens.read() {
            Token::Symbol(symbol) if symbol == end && depth == 0 => return Argument::Computed,
            Token::Symbol(b'(' | b'[') => depth += 1,
            Token::Symbol(b')' | b']') if depth > 0 => depth -= 1,
            Token::Symbol(b')' | b']') | Token::End => break,
            // Looking beyond the next call would read nested calls again and again.
            token if token.names("set_config") => break,
            _ => {}
        }
    }
    tokens.rest = &[];
    Argument::Computed
}

/// Reads a token, after skipping a cast that changes no value.
fn read_behind_cast<'a>(tokens: &mut Lexer<'a>) -> Token<'a> {
    let token = tokens.read();
    if token != Token::Cast {
        return token;
    }
    let target = tokens.read();
    if ["text", "varchar", "bool", "boolean"].iter().any(|name| target.names(name)) {
        tokens.read()
    } else {
        token
    }
}

impl Statement {
    /// What the calls of `set_config` do with the parameters in `bind`, which is a Bind behind its two names.
    /// Parameters that it lacks count as unknown. `None` if no call depends on parameters.
    pub(crate) fn bind(&self, mut bind: Fields<'_>) -> Option<Self> {
        self.usage.bound_settings.first()?;
        let count =
            bind.u16().and_then(|formats| bind.bytes(2 * usize::from(formats))).and_then(|_| bind.u16());
        let parameters: Vec<_> = (0..count.unwrap_or(0)).map_while(|_| bind.value()).collect();
        let mut found = Self::plain(Kind::Control);
        for SetConfig(arguments) in &self.usage.bound_settings {
            judge(arguments, &parameters, &mut found);
        }
        Some(found)
    }
}
