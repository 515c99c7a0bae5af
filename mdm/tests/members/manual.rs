//! The manual in the console of a running member, which is laid out as the packages install it.

use std::process::Command;

use crate::common::{Member, PASSWORD, text, three, until};

/// Asks as a browser does, and gives the answer's header and body. With fields, it sends a form.
fn ask(member: &Member, path: &str, fields: &[&str]) -> String {
    let (mut curl, cookies) = (Command::new("curl"), member.data().with_file_name("cookies"));
    curl.args(["-s", "--max-time", "60", "--include", "--path-as-is", "--cacert"]);
    curl.arg(member.data().join("authority.pem")).arg("-b").arg(&cookies).arg("-c").arg(&cookies);
    curl.args(fields.iter().flat_map(|field| ["--data-urlencode", field]));
    text(&curl.arg(format!("https://{}{path}", member.gateway_address)).output().expect("curl runs").stdout)
}

#[track_caller]
fn has(answer: &str, status: u16, words: &str) {
    assert!(answer.starts_with(&format!("HTTP/1.1 {status} ")) && answer.contains(words), "{answer}");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_alert_leads_to_the_manual_or_to_the_name_of_its_package() {
    let prefix = tempfile::tempdir().unwrap();
    let (program, book) = (prefix.path().join("bin/mdm"), prefix.path().join("share/ashlar/manual"));
    // If this process wrote the copy, the child of another test could inherit the open file and keep it from being run.
    assert!(Command::new("install").args(["-D", env!("CARGO_BIN_EXE_mdm")]).arg(&program).status().unwrap().success());
    let (mut members, ..) = three().await;
    members[0].kill();
    members[0].start_program(&program, &[]);
    // This raises an alert.
    members[2].kill();
    let member = &members[0];

    let page = "/console/manual/reference/alerts.html";
    until("the console answers", async || !ask(member, page, &[]).is_empty()).await;
    has(&ask(member, page, &[]), 303, "location: /console/login?to=%2Fmanual%2Freference%2Falerts.html\r");
    let login = ["user=admin", &format!("password={PASSWORD}"), "to=/manual/reference/alerts.html"];
    let returns = format!("location: {page}\r");
    until("a login returns to the page", async || ask(member, "/console/login", &login).contains(&returns)).await;

    let link = format!("href=\"{page}#mdm_away\"");
    for shown in ["/console", "/console/activity", "/console/list/alert"] {
        until("the alert has its link", async || ask(member, shown, &[]).contains(&link)).await;
    }
    has(&ask(member, page, &[]), 404, "Install the package <code>ashlar-doc</code>");

    std::fs::create_dir_all(book.join("reference")).unwrap();
    std::fs::write(book.join("index.html"), "first page").unwrap();
    std::fs::write(book.join("reference/alerts.html"), "all alerts").unwrap();
    std::fs::write(book.with_file_name("beside.html"), "not of the book").unwrap();
    has(&ask(member, page, &[]), 200, "all alerts");
    has(&ask(member, page, &[]), 200, "script-src 'self';");
    has(&ask(member, "/console/manual/", &[]), 303, "location: /console/manual/index.html\r");
    for path in ["missing.html", "index.html/below.html", "../beside.html"] {
        has(&ask(member, &format!("/console/manual/{path}"), &[]), 404, "There is no such page");
    }
}
