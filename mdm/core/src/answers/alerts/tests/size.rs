//! What people are told when servers store very many layers.

use mdm_api::command::SystemView;
use mdm_api::control::{Heartbeat, ResyncReport};

use super::*;

impl Watch {
    /// Time passes, and then all servers send a changed heartbeat.
    fn hear_after(&mut self, ms: u64, change: impl Fn(&mut Heartbeat)) {
        self.live.now = self.live.now.plus_ms(ms);
        for sds in self.live.world.state.sds().keys() {
            let mut heartbeat = self.live.world.heartbeat(*sds);
            change(&mut heartbeat);
            self.live.observed.heartbeat(self.live.now, heartbeat, 1200);
        }
    }

    fn whole_view(&self) -> SystemView {
        self.with_view(|state, view| system_view(state, view, Vec::new())).unwrap()
    }
}

#[test]
fn nobody_is_told_to_buy_disks_while_one_device_still_deletes_a_removed_volume() {
    let mut watch = Watch::new(3);
    let devices = watch.live.world.state.devices().clone();
    let mut remedy = |removal_layers| {
        watch.hear_after(1000, |heartbeat| {
            let own = devices.values().filter(|device| device.sds == heartbeat.sds);
            let used = |id| if devices.keys().next() == Some(&id) { 4 * GIB * 85 / 100 } else { 0 };
            heartbeat.devices = own.map(|one| device_report(one.id, used(one.id), 4 * GIB - used(one.id))).collect();
            heartbeat.extra.backlog.removal_layers = removal_layers;
        });
        watch.alerts().into_iter().find(|alert| alert.code == "pool_nearly_full").unwrap().remedy
    };
    assert!(remedy(0).starts_with("add devices"));
    assert!(remedy(45).starts_with("wait: the data of removed volumes"));
}

#[test]
fn a_backlog_is_shown_at_once_and_is_an_alert_after_six_hours_of_growth() {
    let mut watch = Watch::new(3);
    for hour in 1..=7 {
        assert_eq!(watch.alerts(), []);
        watch.hear_after(3_600_000, |heartbeat| heartbeat.extra.backlog.merge_layers = hour * 5000);
        assert_eq!(watch.whole_view().assessment.backlog.merge_layers, 3 * hour * 5000);
    }
    assert_eq!(watch.codes(), ["backlog_growing"; 3]);
    assert!(watch.alerts()[0].remedy.contains("--rebuild fast"));
    watch.hear_after(150, |_| {});
    assert_eq!(watch.alerts(), []);
}

#[test]
fn a_server_warns_of_its_memory_before_it_would_refuse_a_device() {
    let mut watch = Watch::new(3);
    let cases =
        [(69, 100, None), (70, 100, Some(Severity::Warning)), (90, 100, Some(Severity::Critical)), (90, 0, None)];
    for (needed, limit, severity) in cases {
        watch.hear_after(150, |heartbeat| {
            heartbeat.extra.memory.needed_bytes = needed * GIB;
            heartbeat.extra.memory.limit_bytes = limit * GIB;
        });
        let found = watch.alerts().into_iter().find(|alert| alert.code == "sds_memory_short");
        assert_eq!(found.map(|alert| alert.severity), severity, "{needed} of {limit}");
    }
}

#[test]
fn a_disk_that_lacks_memory_is_not_to_be_replaced() {
    let mut watch = Watch::new(3);
    let device = watch.live.world.state.devices().values().next().unwrap().clone();
    watch.hear_after(150, |heartbeat| {
        heartbeat.extra.memory.needed_bytes = GIB;
        heartbeat.extra.memory.limit_bytes = GIB;
        let mut report = device_report(device.id, 0, 0);
        report.problem = Some("not enough memory for its index".to_owned());
        heartbeat.devices.retain(|other| other.device != device.id);
        heartbeat.devices.extend((heartbeat.sds == device.sds).then_some(report));
    });
    let alerts = watch.alerts();
    assert!(alerts.iter().any(|alert| alert.code == "device_unusable" && alert.remedy.contains("more memory")));
    assert!(!alerts.iter().any(|alert| alert.remedy.contains("replace")), "{alerts:?}");
}

#[test]
fn a_chunk_table_warns_early_and_is_never_answered_with_a_trim() {
    let mut watch = Watch::new(3);
    watch.report(|report| report.places_percent = 59);
    assert_eq!(watch.alerts(), []);
    assert_eq!(watch.whole_view().devices[0].hardware.as_ref().unwrap().chunk_table_percent, Some(59));
    for (percent, code) in [(60, "chunk_table_filling"), (80, "pool_nearly_full"), (94, "pool_full")] {
        watch.report(|report| {
            report.places_percent = percent;
            report.full = code == "pool_full";
        });
        assert_eq!(watch.codes(), [code]);
        let remedy = watch.alerts().remove(0).remedy;
        assert!(remedy.contains("snapshot remove") && !remedy.contains("fstrim"), "{remedy}");
    }
}

#[test]
fn a_rebuild_of_small_layers_has_a_sensible_size_and_time() {
    let mut watch = Watch::new(3);
    let pg = watch.live.world.pg_ids()[0];
    for chunks_done in (0..=16_000).step_by(1000) {
        let report = ResyncReport { pg, chunks_total: 176_000, chunks_done, bytes_done: chunks_done * 8192 };
        let state = &watch.live.world.state;
        let leader = state.sds_of(state.pg(pg).unwrap().primary.unwrap()).unwrap().id;
        watch.hear_after(1000, |heartbeat| heartbeat.resync.extend((heartbeat.sds == leader).then(|| report.clone())));
    }
    let pool = watch.whole_view().storage_pools.remove(0);
    assert_eq!(pool.rebuild_chunks_left, 10_000);
    assert!((155..165).contains(&pool.rebuild_remaining_s.unwrap()), "{pool:?}");
}

#[test]
fn a_device_is_shown_as_opening_only_while_its_server_says_so() {
    let mut watch = Watch::new(3);
    let device = watch.whole_view().devices[0].device.id;
    let is_opening = |watch: &Watch| watch.whole_view().devices.remove(0).hardware.unwrap_or_default().is_opening;
    watch.hear_after(150, |heartbeat| heartbeat.opening = vec![device]);
    assert!(is_opening(&watch));
    watch.live.now = watch.live.now.plus_ms(5000);
    assert!(!is_opening(&watch));
}
