//! The console, in a browser.

use harness::script::run;

#[test]
fn an_administrator_does_the_daily_tasks_by_mouse_and_by_keyboard() {
    run("tests/console/run", &[]);
}

#[test]
fn the_console_tells_the_truth_and_offers_each_role_only_what_works() {
    run("tests/console/truth", &[]);
}

#[test]
#[ignore = "long: takes pictures of all pages"]
fn every_page_of_the_console_fits_every_screen() {
    run("tests/console/truth", &["all-pages"]);
}
