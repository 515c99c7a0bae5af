//! Paths: what a request is about.

use percent_encoding::percent_decode_str;

use crate::kind::Kind;
use crate::refusal::Refusal;

/// How a request is made.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Method {
    Get,
    Post,
}

/// What is asked.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Route {
    /// The version of the API.
    Version,
    /// A login by name and password; the answer is a token.
    Login,
    /// The end of the session.
    Logout,
    /// A login as clients of 4.x make it.
    TokenLogin,
    /// The end of such a session.
    TokenLogout,
    /// The certificate of the system's authority.
    Authority,
    /// What can be asked, as an OpenAPI document.
    OpenApi,
    /// Settings of the gateway.
    Settings,
    /// What was wrong, from when until when.
    Events,
    /// All objects of all kinds.
    Everything,
    /// All objects of a kind.
    List(Kind),
    /// A new object.
    Create(Kind),
    /// One object.
    Show(Kind, u64),
    /// What belongs to an object.
    Related(Kind, u64, String),
    /// Something that is done to an object; without an id to the only one.
    Act(Kind, Option<u64>, String),
    /// The id of an object, by what the body says.
    FindByKey(Kind),
    /// The id of an object, by its name or address, and for a pool first its domain's id.
    Find(Kind, Vec<String>),
    /// Objects by their ids.
    Select(Kind),
    /// Statistics of some or all objects of a kind.
    Statistics(Kind),
    /// The same, of several kinds.
    StatisticsOfKinds,
}

impl Route {
    /// Reads a path, whose parts are decoded once.
    pub fn of(method: Method, path: &str) -> Result<Self, Refusal> {
        let decode = |part: &str| percent_decode_str(part).decode_utf8().map(|text| text.into_owned());
        let parts = path.split('/').filter(|part| !part.is_empty()).map(decode).collect::<Result<Vec<String>, _>>();
        let parts = parts.map_err(|_| Refusal::malformed("The path is not valid UTF-8"))?;
        let parts: Vec<&str> = parts.iter().map(String::as_str).collect();
        let route = Self::find(method, &parts)?;
        let wanted = route.method();
        if wanted.is_some_and(|wanted| wanted != method) {
            let text = if method == Method::Get { "This resource requires POST" } else { "This resource requires GET" };
            return Err(Refusal { status: 405, ..Refusal::malformed(text) });
        }
        Ok(route)
    }

    /// Whether the accounts are needed for the answer.
    pub fn is_about_users(&self) -> bool {
        match self {
            Self::List(kind)
            | Self::Show(kind, _)
            | Self::FindByKey(kind)
            | Self::Find(kind, _)
            | Self::Select(kind) => *kind == Kind::User,
            Self::Related(_, _, what) => what == Kind::User.name(),
            _ => false,
        }
    }

    /// The only method that makes sense; `None` where clients use both.
    fn method(&self) -> Option<Method> {
        match self {
            Self::Create(_) | Self::Act(..) | Self::FindByKey(_) | Self::Select(_) => Some(Method::Post),
            Self::Statistics(_) | Self::StatisticsOfKinds | Self::TokenLogin => Some(Method::Post),
            Self::Events | Self::Everything => Some(Method::Get),
            _ => None,
        }
    }

    fn find(method: Method, parts: &[&str]) -> Result<Self, Refusal> {
        Ok(match parts {
            ["api", "version"] => Self::Version,
            ["api", "login"] => Self::Login,
            ["api", "logout"] => Self::Logout,
            ["api", "authority.pem"] => Self::Authority,
            ["api", "openapi.json"] => Self::OpenApi,
            ["api", "Configuration"] => Self::Settings,
            ["rest", "auth", "login"] => Self::TokenLogin,
            ["rest", "auth", "logout"] => Self::TokenLogout,
            ["api", "types", "Event", "instances"] => Self::Events,
            ["api", "types", kind, "instances"] if method == Method::Post => Self::Create(known(kind)?),
            ["api", "types", kind, "instances"] => Self::List(known(kind)?),
            ["api", "types", kind, "instances", key] => {
                let key = key.strip_prefix("getByName::").or_else(|| key.strip_prefix("getByIp::"));
                Self::Find(known(kind)?, key.ok_or_else(nowhere)?.split(',').map(decoded_again).collect())
            }
            ["api", "types", kind, "instances", "action", action] => match *action {
                "queryIdByKey" => Self::FindByKey(known(kind)?),
                "queryBySelectedIds" => Self::Select(known(kind)?),
                "querySelectedStatistics" => Self::Statistics(known(kind)?),
                _ => return Err(nowhere()),
            },
            ["api", "instances"] => Self::Everything,
            ["api", "instances", "querySelectedStatistics"] => Self::StatisticsOfKinds,
            ["api", "instances", object] => {
                let (kind, id) = identified(object)?;
                Self::Show(kind, id.ok_or_else(nowhere)?)
            }
            ["api", "instances", object, "relationships", what] => {
                let (kind, id) = identified(object)?;
                Self::Related(kind, id.ok_or_else(nowhere)?, (*what).to_owned())
            }
            ["api", "instances", object, "action", action] | ["api", "instances", object, action] => {
                let (kind, id) = identified(object)?;
                Self::Act(kind, id, (*action).to_owned())
            }
            _ => return Err(nowhere()),
        })
    }
}

fn nowhere() -> Refusal {
    Refusal::unknown("There is no such resource: see docs/reference/rest.md")
}

fn known(kind: &str) -> Result<Kind, Refusal> {
    Kind::of(kind).ok_or_else(|| Refusal::unknown(format!("There is no type {kind}")))
}

/// One client encodes names twice; no name has a percent sign.
fn decoded_again(name: &str) -> String {
    percent_decode_str(name).decode_utf8_lossy().into_owned()
}

/// `Volume::5a2c67b900000000`, or a kind of which there is one object.
fn identified(object: &str) -> Result<(Kind, Option<u64>), Refusal> {
    let Some((kind, id)) = object.split_once("::") else { return Ok((known(object)?, None)) };
    Ok((known(kind)?, Some(id_of(id)?)))
}

/// An id as text.
pub(crate) fn id_of(text: &str) -> Result<u64, Refusal> {
    let digits = text.strip_prefix("0x").unwrap_or(text);
    let is_hex = (1..=16).contains(&digits.len()) && digits.bytes().all(|byte| byte.is_ascii_hexdigit());
    let id = is_hex.then(|| u64::from_str_radix(digits, 16).ok()).flatten();
    id.ok_or_else(|| Refusal::malformed("id must be a hexadecimal number"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_form_of_path_that_clients_use_is_understood() {
        let get = |path: &str| Route::of(Method::Get, path);
        let post = |path: &str| Route::of(Method::Post, path);
        assert_eq!(get("/api/types/Volume/instances"), Ok(Route::List(Kind::Volume)));
        assert_eq!(post("/api/types/Volume/instances/"), Ok(Route::Create(Kind::Volume)));
        assert_eq!(get("/api/instances/Volume::00000000000000ff"), Ok(Route::Show(Kind::Volume, 255)));
        let related = Route::Related(Kind::System, 1, "Sdc".to_owned());
        assert_eq!(get("/api/instances/System::1/relationships/Sdc"), Ok(related));
        let act = |id, name: &str| Ok(Route::Act(Kind::System, id, name.to_owned()));
        assert_eq!(post("/api/instances/System::1/action/snapshotVolumes"), act(Some(1), "snapshotVolumes"));
        assert_eq!(post("/api/instances/System/action/snapshotVolumes"), act(None, "snapshotVolumes"));
        assert_eq!(post("/api/instances/System/queryMdmCluster"), act(None, "queryMdmCluster"));
        let pool = Route::Find(Kind::StoragePool, vec!["0a".to_owned(), "sp/1".to_owned()]);
        assert_eq!(get("/api/types/Pool/instances/getByName::0a,sp%252F1"), Ok(pool));
        assert_eq!(get("/api/types/Event/instances"), Ok(Route::Events));
        assert_eq!(get("/api/instances/"), Ok(Route::Everything));
        let client = Route::Find(Kind::Sdc, vec!["10.0.0.1".to_owned()]);
        assert_eq!(get("/api/types/Client/instances/getByIp::10.0.0.1/"), Ok(client));
    }

    #[test]
    fn a_path_that_leads_nowhere_a_wrong_id_and_a_wrong_method_are_told_apart() {
        let status = |method, path: &str| Route::of(method, path).unwrap_err().status;
        assert_eq!(status(Method::Get, "/api/types/Bucket/instances"), 404);
        assert_eq!(status(Method::Get, "/api/V1/Deployment"), 404);
        assert_eq!(status(Method::Get, "/api/instances/Volume::vol1"), 400);
        assert_eq!(status(Method::Get, "/api/instances/Volume::1/action/removeVolume"), 405);
        assert_eq!(status(Method::Get, "/api/instances/%ff::1"), 400);
    }
}
