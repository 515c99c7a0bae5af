//! The table of verbs: accounts, join tokens, certificates and the audit.

use super::arguments::Kind;
use super::entry::{
    ADMINISTRATOR, CONFIGURE, MONITOR, NAME, SECURITY, SINCE, change, optional, required, since, target, verb,
};
use super::{AccountChange, Call, Verb};
use crate::audit::AuditFilter;
use crate::command::AdminCommand as Admin;
use crate::error::ErrorCode as E;
use crate::invite::{TOKEN_S_MAX, TOKEN_USES_MAX, TokenOrder};
use crate::limits::TEXT_BYTES_MAX;
use crate::model::UserRole;

/// Stands among the verbs of the system, where it always was.
pub(super) const JOIN_TOKEN: Verb = verb(
    "system",
    "join-token",
    "Create a join token for daemons on other hosts; it is shown only once",
    &[
        optional(
            "for",
            Kind::Invited,
            "Who may join: hosts (default), sds:NAME, sdc, sdc:NAME, sdt:NAME, replicator or mdm (SuperUser only)",
        ),
        optional("minutes", Kind::Number { min: 1, max: TOKEN_S_MAX / 60 }, "Lifetime in minutes; default 60"),
        optional(
            "uses",
            Kind::Number { min: 1, max: TOKEN_USES_MAX as u64 },
            "Number of daemons that may join with it; default 1, for `hosts` 1000",
        ),
    ],
    ADMINISTRATOR,
    &[E::SdsNotFound, E::SdcNotFound],
    |v| {
        let invited = v.text_opt("for").map(|text| text.parse()).transpose()?.unwrap_or_default();
        let uses = u32::try_from(v.number("uses")?).unwrap_or(TOKEN_USES_MAX);
        Ok(Call::JoinToken(TokenOrder { invited, uses, valid_s: v.number("minutes")? * 60 }))
    },
);

/// Verbs of accounts and of what they did, of keys and of certificates.
pub(super) const VERBS: &[Verb] = &[
    // Accounts.
    verb(
        "user",
        "add",
        "Create a user; asks for the password",
        &[
            NAME,
            required(
                "role",
                Kind::Choice(&["monitor", "configure", "administrator", "security", "superuser"]),
                "Role; each includes the ones before it, except security, which manages users only",
            ),
            optional("project", Kind::Object, "Limit it to the volumes of this project; for monitor and configure"),
        ],
        SECURITY,
        &[E::NameInUse],
        |v| {
            let role = match v.text("role").as_str() {
                "configure" => CONFIGURE,
                "administrator" => ADMINISTRATOR,
                "security" => SECURITY,
                "superuser" => UserRole::SuperUser,
                _ => MONITOR,
            };
            let name = v.text("name");
            Ok(Call::Account(match v.object_opt("project") {
                Some(project) => AccountChange::AddToProject { name, role, project },
                None => AccountChange::Add { name, role },
            }))
        },
    ),
    verb("user", "list", "List the users", &[super::lists::SORT], SECURITY, &[], |_| Ok(Call::List)),
    verb(
        "user",
        "set-password",
        "Change a user's password; ends all sessions of this user",
        &[target("user", "The user")],
        SECURITY,
        &[E::UserNotFound],
        |v| Ok(Call::Account(AccountChange::SetPassword { user: v.object("user") })),
    ),
    verb(
        "user",
        "remove",
        "Remove a user",
        &[target("user", "The user")],
        SECURITY,
        &[E::UserNotFound, E::WrongState],
        |v| change(Admin::RemoveUser { user: v.object("user") }),
    ),
    // Who did what.
    verb(
        "audit",
        "list",
        "List changes: who, from where, when, what, and the result",
        &[
            optional("account", Kind::Text(TEXT_BYTES_MAX), "Only changes by this user or daemon, such as 'MDM mdm1'"),
            optional("object", Kind::Object, "Only changes to this object, by id or by its name at that time"),
            SINCE,
        ],
        SECURITY,
        &[],
        |v| {
            let within_s = since(v)?;
            Ok(Call::Audit(AuditFilter { account: v.text_opt("account"), object: v.text_opt("object"), within_s }))
        },
    ),
    // Join tokens.
    verb(
        "join-token",
        "list",
        "List join tokens and the daemons that joined with them",
        &[],
        ADMINISTRATOR,
        &[],
        |_| Ok(Call::List),
    ),
    Verb {
        aliases: &["revoke"],
        ..verb(
            "join-token",
            "remove",
            "Revoke a join token; daemons that have joined stay",
            &[target("token", "Id of the token, from `scli join-token list`")],
            ADMINISTRATOR,
            &[E::NotFound],
            |v| change(Admin::RemoveJoinToken { token: v.object("token") }),
        )
    },
    // Keys and certificates.
    verb(
        "protection-domain",
        "rotate-key",
        "Rotate the key of a protection domain; the old key stays valid for two hours",
        &[
            target("protection-domain", "The domain"),
            optional(
                "at-once",
                Kind::Flag,
                "Revoke the old key now, for example after theft; clients reconnect automatically",
            ),
        ],
        ADMINISTRATOR,
        &[E::ProtectionDomainNotFound, E::WrongState],
        |v| {
            let protection_domain = v.object("protection-domain");
            change(Admin::RotateDomainKey { protection_domain, at_once: v.flag("at-once") })
        },
    ),
    verb(
        "system",
        "rotate-authority",
        "Replace the certificate authority; daemons renew their certificates automatically",
        &[],
        UserRole::SuperUser,
        &[E::WrongState],
        |_| change(Admin::RotateAuthority { authority: None }),
    ),
    verb(
        "system",
        "drop-former-authority",
        "Stop trusting the previous CA; daemons without a new certificate must join again",
        &[],
        UserRole::SuperUser,
        &[E::WrongState],
        |_| change(Admin::DropFormerAuthority),
    ),
];
