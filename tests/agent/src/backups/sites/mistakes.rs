//! A wrong group, key or partner is named, makes no second database, and can be corrected.

use anyhow::{Result, ensure};
use serde_json::json;

use super::fixture::Sites;
use crate::backups::store::SECRET;
use crate::objects::put_app_secret;

pub(super) async fn make_no_second_database(sites: &Sites) -> Result<()> {
    let Sites { east, west, .. } = sites;
    let site = east.settings().site;
    east.change_settings(&json!({"site": null}));
    east.start();
    east.wait_for_backup().await?;
    let epoch = east.record().unwrap().epoch;
    east.change_settings(&json!({"site": site}));
    east.wait_for_status("state", "PartnerSilent").await?;

    west.change_settings(&json!({"site": {"group": "shop.gp", "createsData": false}}));
    west.start();
    west.wait_for_status("message", "has the groups [shop.pg]").await?;

    let mut secret = west.api.get("secrets", SECRET).unwrap();
    secret["data"]["passphrase"] = secret["data"]["AWS_ACCESS_KEY_ID"].clone();
    west.api.put("secrets", secret);
    west.change_settings(&json!({"site": {"group": null, "createsData": true, "partner": "eats"}}));
    west.wait_for_status("conflict", "another key than that in the Secret store").await?;
    ensure!(!west.members[0].layout.has_data(), "west has created a database");

    put_app_secret(&west.api, "another");
    sites.connect(west);
    west.wait_for_status("message", "a site named east reports there").await?;
    west.change_settings(&json!({"site": {"partner": "east"}}));
    sites.wait_until_current().await?;
    for site in sites.both() {
        site.wait_for_status("warnings", "pg-app").await?;
    }
    ensure!(east.record().unwrap().epoch == epoch, "east was interrupted");
    sites.verify_rows().await
}
