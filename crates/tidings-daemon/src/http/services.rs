//! The routes about services: the instances of all nodes, those of this agent's node, and the choice of an instance or
//! an owner.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::body::{Body, to_bytes};
use axum::extract::{Query, State};
use axum::http::{HeaderMap, StatusCode, Uri, header};
use axum::response::{IntoResponse as _, Response};
use schemars::JsonSchema;
use tidings::{Asker, By, Directory, Error, Instance, Label, Ring, Unnamed, Within};
use tidings_api::body::{InstanceBody, InstanceName, PlaceBody};
use tidings_api::check::InstanceWithCheck;
use tidings_api::instance::Wrong;
use tidings_api::text::without_passwords;
use tidings_api::timing::LONGEST_WAIT;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, timeout_at};

use crate::http::condition::is_known;
use crate::http::missing::none_live;
use crate::http::problem::{Kind, Problem};
use crate::http::state::Desk;
use crate::http::target::{Path, SELF, rest_of, spelled_out};
use crate::services::{Check, Checked, Choice, Known, Source, Unknown, Wanted};

/// Stands in the place of an ID in a path, and asks for a choice among the instances.
const PICK: &str = "pick";
/// How many bytes of a body are read.
const BODY: usize = 64 << 10;
/// For how long after its start a node is waited for that has not joined its cluster. Most join at once.
const PATIENCE: Duration = Duration::from_secs(2);
/// How many owners of a key an answer has by default.
const OWNERS: usize = 3;

/// What a query asks for.
#[derive(Default, JsonSchema)]
pub(super) struct Asked {
    /// Only those that can be asked now.
    #[schemars(with = "Option<bool>")]
    live: bool,
    /// Only those with this tag, as `KEY=VALUE`. There may be several.
    #[schemars(rename = "tag", with = "Option<Vec<String>>")]
    tags: Vec<(String, String)>,
    /// Only those of this node.
    node: Option<String>,
    /// Only those in this zone, or `any`. Without it, a choice is among the instances in the zone of the agent's node, as
    /// long as these have room.
    #[schemars(with = "Option<String>")]
    zone: Within,
    /// How long to wait for another list than the one in `If-None-Match`, as `30s`: an hour at most.
    #[schemars(with = "Option<String>")]
    wait: Duration,
    /// How to choose: `adaptive` (the default), `two-choices`, `least-load`, `round-robin` or `random`.
    #[schemars(with = "Option<String>")]
    by: By,
    /// Only instances of this service.
    #[schemars(with = "Option<String>")]
    service: Option<Label>,
    /// Whether to ask the nodes of the instances for their last checks.
    #[schemars(with = "Option<bool>")]
    checks: bool,
    /// How many owners to name: 3 by default.
    #[schemars(rename = "n")]
    most: Option<usize>,
}

impl Asked {
    fn read(uri: &Uri) -> Result<Self, Problem> {
        let bad = |detail: String, fix: &str| Problem::new(Kind::BadRequest, detail, fix);
        let pairs = Query::<Vec<(String, String)>>::try_from_uri(&spelled_out(uri))
            .map_err(|error| bad(error.body_text(), ASK))?;
        let mut asked = Self::default();
        for (name, value) in pairs.0 {
            let value = value.trim();
            let wrong = || bad(format!("{name} can't be {value:?}"), ASK);
            match name.as_str() {
                _ if value.is_empty() => {}
                "checks" => asked.checks = value.parse().map_err(|_| wrong())?,
                "live" => asked.live = value.parse().map_err(|_| wrong())?,
                "tag" => {
                    let (key, value) = value.split_once('=').ok_or_else(wrong)?;
                    asked.tags.push((key.trim().to_owned(), value.trim().to_owned()));
                }
                "node" => asked.node = Some(value.to_owned()),
                "zone" => asked.zone = value.parse().map_err(|_| wrong())?,
                "wait" => {
                    let wait = humantime::parse_duration(value).ok().filter(|wait| *wait <= LONGEST_WAIT);
                    let wrong = || {
                        bad(format!("wait can't be {value:?}"), "give up to 1h, with the unit, as ?wait=30s")
                    };
                    asked.wait = wait.ok_or_else(wrong)?;
                }
                "by" => asked.by = value.parse().map_err(|_| wrong())?,
                "service" => asked.service = Some(label(value)?),
                "n" => asked.most = Some(value.parse().ok().filter(|most| *most > 0).ok_or_else(wrong)?),
                _ => return Err(bad(format!("nothing is known of {name:?}"), ASK)),
            }
        }
        Ok(asked)
    }

    /// Those that are asked for, at the node `me` that knows `known`. There may be none.
    ///
    /// # Errors
    /// The node can't know.
    fn of<'a>(
        &self,
        known: &'a Directory,
        to: Asker,
        service: Option<&Label>,
        me: &str,
    ) -> Result<Vec<&'a Instance>, Unknown> {
        let choice = self.choice(me);
        let fits = |one: &Instance| choice.fits(one) && known.is_within(one, &self.zone);
        match known.named(to, service, fits) {
            Ok(named) => Ok(named),
            Err(Unnamed::Unknown) => Err(Unknown::of(known, service)),
            Err(_) => Ok(Vec::new()),
        }
    }

    /// What is asked for, at the node `me`.
    fn choice(&self, me: &str) -> Choice {
        let node = self.node.as_deref().map(|node| if node == SELF { me } else { node });
        Choice { tags: self.tags.clone(), node: node.map(str::to_owned), within: self.zone.clone() }
    }
}

const ASK: &str = "ask with ?live=true, ?tag=KEY=VALUE, ?node=NAME, ?zone=NAME or ?wait=30s, with & between several; /pick takes ?by=, ?tag=, ?node= and ?zone=, \
                   and /v1/route ?n= and ?service=";

/// `GET /v1/services`.
pub(super) async fn all(
    State(desk): State<Arc<Desk>>,
    headers: HeaderMap,
    uri: Uri,
) -> Result<Response, Problem> {
    list(&desk, &headers, &uri, None).await
}

/// `GET /v1/services/{name}`.
pub(super) async fn of_name(
    State(desk): State<Arc<Desk>>,
    Path(name): Path<String>,
    headers: HeaderMap,
    uri: Uri,
) -> Result<Response, Problem> {
    list(&desk, &headers, &uri, Some(&label(&name)?)).await
}

/// Lists instances. A client can send the entity tag of the list that it has. Then the answer comes once the list is
/// another one, or once the time in `wait` is up.
async fn list(
    desk: &Desk,
    headers: &HeaderMap,
    uri: &Uri,
    name: Option<&Label>,
) -> Result<Response, Problem> {
    let asked = Asked::read(uri)?;
    if asked.checks && (name.is_none() || !asked.wait.is_zero()) {
        let fact = "the last checks are there for one service at a time, and can't be waited for";
        return Err(Problem::new(
            Kind::BadRequest,
            fact,
            "ask for /v1/services/NAME?checks=true, without wait",
        ));
    }
    let until = Instant::now() + asked.wait;
    let me = desk.node.name().as_str();
    // A node always knows its own instances.
    let is_own = asked.node.as_deref().is_some_and(|node| node == SELF || node == me);
    let mut waiting = None;
    loop {
        let known = if is_own { desk.catalog.all().await? } else { desk.directory().await? };
        let to = if asked.live { Asker::Balancer } else { Asker::Reader };
        let wanted = match asked.of(&known, to, name, me) {
            Err(Unknown::NotJoined | Unknown::Pending(_)) if is_own => Vec::new(),
            wanted => wanted?,
        };
        let tag = tag_of(&wanted);
        // Checks differ each time.
        if asked.checks || !is_known(headers, &tag)? {
            let timeline = desk.news.timeline().await;
            let checks = match name.filter(|_| asked.checks) {
                Some(name) => desk.checks.of(&desk.node, &desk.registry, name, &wanted).await?,
                None => Vec::new(),
            };
            // The bodies are built after the last `await`, so concurrent requests do not hold a copy each.
            let mut checks = checks.into_iter();
            let body = |instance: &Instance| InstanceWithCheck {
                instance: InstanceBody { since: timeline.since(instance), ..InstanceBody::from(instance) },
                check: checks.next(),
            };
            let bodies: Vec<_> = wanted.into_iter().map(body).collect();
            let text = serde_json::to_string(&bodies).expect("text and numbers are JSON");
            let head = [(header::ETAG, tag), (header::CONTENT_TYPE, "application/json".to_owned())];
            return Ok((head, text).into_response());
        }
        if Instant::now() >= until {
            return Ok((StatusCode::NOT_MODIFIED, [(header::ETAG, tag)]).into_response());
        }
        // A request may wait for an hour, and must not keep an outdated directory alive that long.
        drop(wanted);
        drop(known);
        if waiting.is_none() {
            let seat = desk.seats.try_acquire().map_err(|_| Problem::too_many(desk.readers))?;
            waiting = Some((seat, desk.catalog.follow()));
            // The list may have changed before that, so it is read once more.
            continue;
        }
        if let Some((_, changes)) = &mut waiting {
            tokio::select! {
                biased;
                why = desk.ended() => return Err(why),
                // After a change, and when the time is up, the list is read again.
                _ = timeout_at(until, changes.changed()) => {}
            }
        }
    }
}

/// The entity tag of a list. Equal lists have the same tag, whichever agent of a release answers. It leaves out
/// `since`, because agents differ in when they saw a change.
fn tag_of(instances: &[&Instance]) -> String {
    let bodies: Vec<_> = instances.iter().copied().map(InstanceBody::from).collect();
    let text = serde_json::to_string(&bodies).expect("text and numbers are JSON");
    let mut hasher = DefaultHasher::new();
    text.hash(&mut hasher);
    format!("\"{:016x}\"", hasher.finish())
}

/// `GET /v1/services/{name}/{id}`: an instance of this node. If the ID is `pick`, it is the instance that takes the
/// next request, on any node.
pub(super) async fn one(
    State(desk): State<Arc<Desk>>,
    Path((name, id)): Path<(String, String)>,
    uri: Uri,
) -> Result<Json<InstanceBody>, Problem> {
    if id == PICK {
        return pick(&desk, &label(&name)?, &Asked::read(&uri)?).await;
    }
    let name = label(&name)?;
    let id = label(&id)?;
    let Some(known) = desk.registry.find(&name, &id).await else {
        return Err(no_such_instance(&desk, &name, &id).await);
    };
    Ok(Json(desk.body_of(&known).await?))
}

async fn pick(desk: &Desk, name: &Label, asked: &Asked) -> Result<Json<InstanceBody>, Problem> {
    let known = desk.directory().await?;
    let choice = asked.choice(desk.node.name().as_str());
    match desk.catalog.balancer(name, asked.by, choice.clone()).await?.choose().await {
        Ok(picked) => {
            let load = picked.load.map(|load| load.requests);
            Ok(Json(InstanceBody { load, ..InstanceBody::from(&*picked) }))
        }
        Err(Error::NoInstance(Unnamed::Unknown)) => Err(Unknown::of(&known, Some(name)).into()),
        Err(Error::NoInstance(Unnamed::NoSuchService)) => Err(desk.no_such_service(name).await),
        Err(Error::NoInstance(_)) => Err(none_live(name, &choice, &known)),
        Err(error) => Err(error.into()),
    }
}

/// `PUT /v1/services/{name}/{id}`. An empty body is a heartbeat of the instance that is registered.
pub(super) async fn register(
    State(desk): State<Arc<Desk>>,
    Path((name, id)): Path<(String, String)>,
    body: Body,
) -> Result<Json<InstanceBody>, Problem> {
    let name = label(&name)?;
    let id = label(&id)?;
    if id.as_str() == PICK {
        let fact = format!("{PICK:?} can't be the ID of an instance: it stands for a choice");
        return Err(Wrong::new(fact, "give the instance another ID").into());
    }
    let text = read(body).await?;
    let own = if text.trim().is_empty() {
        let Some(known) = desk.registry.find(&name, &id).await else {
            let detail = format!("{} has not registered {name} with the ID {id}", desk.node.name());
            let fix =
                "register it first, with a body as {\"address\": \":8080\"}: an empty one only renews it";
            return Err(Problem::new(Kind::NoSuchService, detail, fix));
        };
        known.own
    } else {
        let wanted = Wanted::of_json(text.trim_start_matches('\u{feff}'))?;
        // A host name in the address is looked up, which may take a while.
        let reading = spawn_blocking(|| wanted.read(Some((name, id)), Source::Api)).await;
        let cut_off = |error| Err(Wrong::new(format!("the instance was not read: {error}"), "ask again"));
        let mut own = reading.unwrap_or_else(cut_off)?;
        own.registration.zone = own.registration.zone.or_else(|| desk.zone.clone());
        // An answer also shows an address for an instance that uses that of its node. If a client sends it back, the
        // instance still uses that of its node, even after the node has moved.
        own.registration.address = own.registration.address.filter(|ip| *ip != desk.node.address().ip());
        own
    };
    let known = desk.registry.register(own).await?;
    Ok(Json(desk.body_of(&known).await?))
}

/// `DELETE /v1/services/{name}/{id}`.
pub(super) async fn deregister(
    State(desk): State<Arc<Desk>>,
    Path((name, id)): Path<(String, String)>,
) -> Result<Json<InstanceName>, Problem> {
    let name = label(&name)?;
    let id = label(&id)?;
    let was_there = desk.registry.deregister(&name, &id).await?;
    if was_there { Ok(desk.name_of(&name, &id)) } else { Err(no_such_instance(&desk, &name, &id).await) }
}

/// `PUT /v1/services/{name}/{id}/maintenance`, with `on` or `off`.
pub(super) async fn maintain(
    State(desk): State<Arc<Desk>>,
    Path((name, id)): Path<(String, String)>,
    body: Body,
) -> Result<Json<InstanceBody>, Problem> {
    let name = label(&name)?;
    let id = label(&id)?;
    let is_on = match read(body).await?.trim().to_ascii_lowercase().as_str() {
        "on" | "true" => true,
        "off" | "false" => false,
        other => return Err(Wrong::new(format!("maintenance can't be {other:?}"), "send on or off").into()),
    };
    let Some(known) = desk.registry.maintain(&name, &id, is_on).await? else {
        return Err(no_such_instance(&desk, &name, &id).await);
    };
    Ok(Json(desk.body_of(&known).await?))
}

/// `PUT /v1/services/{name}/{id}/load`, with the number of requests under way.
pub(super) async fn load(
    State(desk): State<Arc<Desk>>,
    Path((name, id)): Path<(String, String)>,
    body: Body,
) -> Result<Json<InstanceName>, Problem> {
    let name = label(&name)?;
    let id = label(&id)?;
    let text = read(body).await?;
    let requests = text.trim().parse().map_err(|_| {
        let fact = format!("a load can't be {:?}", text.trim());
        Wrong::new(fact, "send how many requests are under way, as 12")
    })?;
    if desk.node.own_instance(name.as_str(), id.as_str()).await?.is_none() {
        return Err(no_such_instance(&desk, &name, &id).await);
    }
    desk.node.report_load(name.as_str(), id.as_str(), requests).await?;
    Ok(desk.name_of(&name, &id))
}

/// `GET /v1/route/{key}`: the owners of a key, the first owner first.
pub(super) async fn route(State(desk): State<Arc<Desk>>, uri: Uri) -> Result<Json<Vec<PlaceBody>>, Problem> {
    let key = rest_of(uri.path(), "/v1/route/")?;
    let asked = Asked::read(&uri)?;
    let most = asked.most.unwrap_or(OWNERS);
    // Before it has joined, a node would name itself for each key.
    let known = desk.directory().await?;
    if let Some(service) = &asked.service {
        let wanted = asked.of(&known, Asker::Caller, Some(service), desk.node.name().as_str())?;
        if !known.instances().iter().any(|one| one.service == *service) {
            return Err(desk.no_such_service(service).await);
        }
        let ring = Ring::of_instances(wanted);
        return Ok(Json(ring.owners(&key, most).into_iter().map(PlaceBody::from).collect()));
    }
    let ring = desk.node.ring().await?;
    let members = desk.node.members().await?;
    let place = |name: &tidings::NodeName| {
        let member = members.iter().find(|member| member.name == *name)?;
        Some(PlaceBody { name: name.to_string(), id: None, address: member.address })
    };
    Ok(Json(ring.owners(&key, most).into_iter().filter_map(place).collect()))
}

impl Desk {
    /// What the agent may say of services. A node that has just started is given some time to join its cluster.
    async fn directory(&self) -> Result<Arc<Directory>, Problem> {
        self.settle().await;
        Ok(self.catalog.directory().await?)
    }

    /// Waits until the node is ready, if it has just started.
    pub(super) async fn settle(&self) {
        // What is not known then is told by the answer.
        let _ = timeout_at((self.begun + PATIENCE).into(), self.ready()).await;
    }

    fn name_of(&self, service: &Label, id: &Label) -> Json<InstanceName> {
        let service = service.to_string();
        let id = id.to_string();
        let node = self.node.name().to_string();
        Json(InstanceName { service, id, node })
    }

    /// An instance of this node: what all nodes know of it, and what only this one knows.
    async fn body_of(&self, known: &Known) -> Result<InstanceBody, Problem> {
        let own = &known.own;
        let Some(told) = self.node.own_instance(own.service.as_str(), own.id.as_str()).await? else {
            return Err(no_such_instance(self, &own.service, &own.id).await);
        };
        let mut body = InstanceBody::from(&told);
        body.since = self.news.timeline().await.since(&told);
        body.load = told.load.map(|load| load.requests);
        if let Some(Checked { check, every, limit, remove_after }) = &own.checked {
            let span = |span: &Duration| Some(humantime::format_duration(*span).to_string());
            body.check = Some(without_passwords(&check.to_string()));
            body.remove_after = remove_after.as_ref().and_then(span);
            if !matches!(check, Check::Heartbeat(_)) {
                body.every = span(every);
                body.timeout = span(limit);
            }
        }
        body.error = known.error.as_deref().map(without_passwords);
        let node = self.node.address().ip();
        if told.address.ip().is_loopback() && !node.is_loopback() {
            let ip = told.address.ip();
            let port = told.address.port();
            body.warning = Some(format!(
                "other machines look for it at {ip}, and find themselves: give the address as :{port}, which stands for {node}"
            ));
        }
        Ok(body)
    }
}

async fn read(body: Body) -> Result<String, Problem> {
    let bytes = to_bytes(body, BODY).await;
    let bytes = bytes.map_err(|_| {
        let detail = format!("the body did not arrive whole, or has more than {BODY} bytes");
        Problem::new(Kind::TooLarge, detail, "send what the instance is, and nothing else")
    })?;
    String::from_utf8(bytes.into())
        .map_err(|_| Wrong::new("the body is not UTF-8", "send it as UTF-8").into())
}

pub(super) fn label(text: &str) -> Result<Label, Problem> {
    Label::new(text).map_err(|error| Wrong::from(error).into())
}

impl From<Wrong> for Problem {
    fn from(wrong: Wrong) -> Self {
        Self::new(Kind::BadService, wrong.fact, wrong.fix)
    }
}

/// Says which node has the instance, if another one has it.
pub(super) async fn no_such_instance(desk: &Desk, name: &Label, id: &Label) -> Problem {
    let detail = format!("{} has not registered {name} with the ID {id}", desk.node.name());
    // This is a hint, and no answer.
    let all = desk.catalog.heard_of().await.unwrap_or_default();
    let other = all.iter().find(|one| (&one.service, &one.id) == (name, id));
    let fix = match other {
        Some(Instance { node, .. }) => format!("{node} has: run this command on its machine"),
        None => format!("see what there is with `tidings services {name}`"),
    };
    Problem::new(Kind::NoSuchService, detail, fix)
}
