//! The console, in a browser.

use harness::script::run;

#[test]
fn an_administrator_does_the_daily_tasks_by_mouse_and_by_keyboard() {
    run("tests/console/run", &[]);
}
