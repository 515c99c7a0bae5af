//! Plugins and managers of the last release, together with those of today.

use anyhow::ensure;
use cluster::released::LATEST;
use harness::DEADLINE_MIN;

use super::checklist::sleeper;
use super::usage::volume;
use crate::shell::{self, wait_until};
use crate::site::{Plan, Site, with_site_of};

pub fn an_old_plugin_serves_a_volume_with_a_maximum_size_and_reports_after_its_upgrade(
    site: &mut Site,
) -> anyhow::Result<()> {
    let today = site.hosts[1].replace_plugin(LATEST.folder()?)?;
    let [new, old, ..] = &site.hosts[..] else { anyhow::bail!("a site has two hosts") };
    new.docker(&["volume", "create", "--driver", "ashlar", "-o", "max-size=1GiB", "mixed"])?;
    new.container(&["-v", "mixed:/d"], "echo kept >/d/file")?;
    ensure!(old.container(&["-v", "mixed:/d"], "cat /d/file")? == "kept");
    sleeper(old, "lasting", &["-v", "mixed:/d"])?;
    site.hosts[1].replace_plugin(today)?;
    let is_named = || Ok(volume(site, "mixed")?["containers"][0]["name"] == "lasting");
    wait_until("the upgraded plugin names its container", DEADLINE_MIN, is_named)?;
    wait_until("it measures the volume", DEADLINE_MIN, || Ok(volume(site, "mixed")?["full_percent"].is_u64()))?;
    site.hosts[1].docker(&["rm", "--force", "lasting"])?;
    site.hosts[1].docker(&["volume", "rm", "mixed"]).map(drop)
}

pub fn a_new_plugin_serves_and_imports_under_old_managers(_: &mut Site) -> anyhow::Result<()> {
    let plan = Plan { mdm: 1, hosts: 1, first_host: 11, ..super::plan(&[]) };
    with_site_of(LATEST.folder()?, &plan, |site| {
        site.hosts[0].replace_plugin(cluster::programs::folder()?)?;
        let host = &site.hosts[0];
        let growing = host.docker_refused(&["volume", "create", "--driver", "ashlar", "-o", "max-size=1GiB", "db"])?;
        for why in [growing, shell::refused(host.plugin_command().arg("prune"))?] {
            ensure!(why.contains("needs metadata managers of release 0.5.0"), "{why}");
        }
        host.container(&["-v", "db:/d"], "echo kept >/d/file")?;
        shell::run(host.plugin_command().args(["import", "db"]))?;
        ensure!(
            host.inspect("db")?["Driver"] == "ashlar" && host.container(&["-v", "db:/d"], "cat /d/file")? == "kept"
        );
        host.docker(&["volume", "rm", "db"])?;
        site.demand_clean()
    })
}
