//! The alert rules and the dashboard.

use harness::script::run;

#[test]
fn alert_rules_fire_and_every_panel_shows_data() {
    run("tests/monitoring/run", &[]);
}
