//! Samples of projects: their commands, their answers, and a state that has one.

use mdm_api::audit::AuditLine;
use mdm_api::command::{AdminCommand as Admin, Query, QueryAnswer};
use mdm_api::epoch::Revision;
use mdm_api::ids::{ProjectId, VolumeId};
use mdm_api::model::{User, UserRole, Volume};
use mdm_api::project::{Amount, ProjectView};

use super::records::text;
use super::{Golden, commands, records, variant};
use crate::replicated::projects::Project;
use crate::replicated::rules;
use crate::{Command, LogEntry, State};

const QUOTA: Amount = Amount { bytes: 1 << 40, volumes: 100 };

#[test]
fn projects_are_read_and_written_as_they_were_released() {
    let mut golden = Golden::read("projects.txt");
    let (name, project) = (text("web"), Some(text("web")));
    for command in [
        Admin::AddProject { name: name.clone(), quota: QUOTA },
        Admin::SetProjectQuota { project: "web".into(), bytes: Some(0), volumes: None },
        Admin::RemoveProject { project: "web".into() },
        Admin::SetVolumeProject { volume: "volume".into(), project: Some("web".into()) },
        Admin::AddProjectUser {
            name: name.clone(),
            role: UserRole::Configure,
            password_hash: text("$argon2id$"),
            project: "web".into(),
        },
        Admin::SetUserProject { user: "somebody".into(), project: None },
    ] {
        golden.check(&variant(&command), &command);
        assert_eq!(Command::Admin(command).since(), rules::PROJECTS);
    }
    golden.check("LogEntry", &LogEntry { project: project.clone(), ..commands::asked() });
    golden.check("Volume", &Volume { project: project.clone(), ..records::volume() });
    golden.check("User", &User { project: project.clone(), ..records::user() });
    golden.check("AuditLine", &AuditLine { project: project.clone(), ..records::audit_line() });
    golden.check("Scope", &(Query::Scope, QueryAnswer::Scope(project)));
    let mut view = ProjectView::default();
    (view.id, view.name, view.quota, view.used) =
        (ProjectId(40), name.clone(), QUOTA, Amount { bytes: 1 << 30, volumes: 1 });
    golden.check("ProjectView", &view);
    let departures = [(Revision(23), VolumeId(10))].into();
    let record = Project { id: view.id, quota: QUOTA, departures, horizon: Revision(20) };
    golden.check("State", &State { projects: [(name, record)].into(), ..State::default() });
}
