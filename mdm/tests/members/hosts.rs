//! Hosts with several data servers, in the console of a running member.

use std::process::Command;

use mdm_api::command::AdminCommand;

use crate::common::{Member, PASSWORD, address, admin, authority, command, system, text, until};

/// Sends a form as a browser does, and gives the status.
fn send(member: &Member, path: &str, fields: &[&str]) -> String {
    let (mut curl, cookies) = (Command::new("curl"), member.data().with_file_name("cookies"));
    curl.args(["-s", "--max-time", "60", "-o", "/dev/null", "-w", "%{http_code}", "--cacert"]);
    curl.arg(member.data().join("authority.pem")).arg("-b").arg(&cookies).arg("-c").arg(&cookies);
    curl.args(fields.iter().flat_map(|field| ["--data-urlencode", field]));
    text(&curl.arg(format!("https://{}/console{path}", member.gateway_address)).output().expect("curl runs").stdout)
}

#[tokio::test(flavor = "multi_thread")]
async fn one_form_starts_and_ends_maintenance_for_all_data_servers_of_a_host_and_no_other() {
    let mut member = Member::new("mdm1");
    member.create();
    member.start();
    let login = ["user=admin", &format!("password={PASSWORD}")];
    until("the console takes a login", async || send(&member, "/login", &login) == "303").await;
    let client = admin(&authority(&member.data()), std::slice::from_ref(&member.address)).await;
    let sds = |name: &str, fault_set: Option<&str>| AdminCommand::AddSds {
        name: name.to_owned(),
        protection_domain: None,
        fault_set: fault_set.map(Into::into),
        addresses: vec![address()],
    };
    let parts = [
        AdminCommand::AddProtectionDomain { name: "domain".to_owned() },
        AdminCommand::AddFaultSet { name: "big".to_owned(), protection_domain: None },
        sds("big", Some("big")),
        sds("big-2", Some("big")),
        sds("small", None),
    ];
    for (part, id) in parts.into_iter().zip(1..) {
        command(&client, id, part).await.unwrap();
    }
    let in_maintenance = async || -> Vec<String> {
        system(&client).await.sds.into_iter().filter(|sds| sds.maintenance.is_some()).map(|sds| sds.name).collect()
    };

    assert_eq!(send(&member, "/do/host/can-stop", &["host=big"]), "200");
    assert_eq!(send(&member, "/do/host/maintenance", &["host=big", "for=99d"]), "400");
    assert!(in_maintenance().await.is_empty());
    assert_eq!(send(&member, "/do/host/maintenance", &["host=big", "for=2h"]), "303");
    assert_eq!(in_maintenance().await, ["big", "big-2"]);
    assert_eq!(send(&member, "/do/host/maintenance", &["host=big-2", "end=true"]), "303");
    assert!(in_maintenance().await.is_empty());
}
