//! Instances whose address is a host name.

use std::net::Ipv4Addr;

use super::*;

const NAME: &str = "db.example";
const OLD_IP: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 0, 0, 7));
const NEW_IP: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 0, 0, 8));

fn resolver_is_down() -> Result<IpAddr, CheckError> {
    Err(CheckError::inconclusive("cannot resolve", "no name server"))
}

impl Fixture {
    /// Creates a live instance whose name has resolved to [`OLD_IP`].
    fn live_at_hostname(api: Api) -> Self {
        let mut instance = api.instance(NAME, Http("/"));
        instance.set_resolved_address(OLD_IP);
        let mut db = Self::new(api, instance);
        db.succeed();
        db
    }

    fn lookup_task(&self) -> Task {
        self.find_task(|work| matches!(work, Work::ResolveHostname(_))).expect("a lookup")
    }

    fn resolve(&mut self, result: Result<IpAddr, CheckError>) {
        self.finish(&self.lookup_task(), TaskOutput::Resolved(result));
    }

    /// Returns the address at which the next probe reaches the host name, if that is not left to DNS.
    fn checked_ip(&self) -> Option<IpAddr> {
        let Work::Probe(_, target) = self.probe_task()?.work else { return None };
        target.pinned.map(|pinned| pinned.ip)
    }
}

#[test]
fn unresolved_name_is_retried_until_it_resolves() {
    for api in BOTH_APIS {
        let mut db = Fixture::new(api, api.instance(NAME, Http("/")));
        assert_eq!(db.probe_task().is_some(), api == Api::Consul, "a native probe has no address yet");
        for _ in 0..20 {
            assert!(db.lookup_task().due <= db.now.instant + seconds(30), "{api:?}");
            db.resolve(resolver_is_down());
            assert_eq!(db.shown(), Failing, "{api:?}");
        }
        assert_eq!(db.published.reason.as_deref(), Some("its host db.example is not found"));
        db.restart_agent();
        db.resolve(Ok(OLD_IP));
        assert_eq!(db.checked_ip(), Some(OLD_IP), "{api:?}");
        db.succeed();
        assert_eq!((db.shown(), db.published.address), (Live, Some(OLD_IP)), "{api:?}");
        assert_eq!(db.saved.registration.address, Some(OLD_IP), "{api:?}");
    }
}

#[test]
fn instance_without_a_probe_is_live_as_soon_as_its_name_resolves() {
    let consul_definition = json!({"Name": "db", "Address": NAME, "Port": 80});
    for instance in [native_instance(&json!({ "address": NAME })), consul_instance(&consul_definition)] {
        let mut db = Fixture::new(Api::Native, instance);
        assert_eq!(db.shown(), Failing);
        db.resolve(Ok(OLD_IP));
        assert_eq!((db.shown(), db.published.address), (Live, Some(OLD_IP)));
    }
}

#[test]
fn moved_name_is_checked_before_its_new_address_is_published() {
    for api in BOTH_APIS {
        for is_found_by_a_reload in [false, true] {
            let mut db = Fixture::live_at_hostname(api);
            let probe_of_old_address = db.probe_task().expect("a probe");
            if is_found_by_a_reload {
                let mut instance = api.instance(NAME, Http("/"));
                instance.set_resolved_address(NEW_IP);
                db.reload(instance);
            } else {
                db.resolve(Ok(NEW_IP));
            }
            db.finish(&probe_of_old_address, passed());
            assert_eq!((db.shown(), db.published.address), (Live, Some(OLD_IP)), "{api:?}");
            assert_eq!(db.checked_ip(), Some(NEW_IP), "{api:?}");
            db.succeed();
            assert_eq!((db.shown(), db.published.address), (Live, Some(NEW_IP)), "{api:?}");
        }
    }
}

#[test]
fn failed_probe_brings_the_next_lookup_forward() {
    for api in BOTH_APIS {
        let mut db = Fixture::live_at_hostname(api);
        db.probe(refused());
        assert_eq!(db.lookup_task().due, db.now.instant + seconds(1), "{api:?}");
    }
}

#[test]
fn last_address_is_kept_and_checked_while_the_resolver_is_down() {
    for api in BOTH_APIS {
        let mut db = Fixture::live_at_hostname(api);
        db.resolve(resolver_is_down());
        db.reload(api.instance(NAME, Http("/")));
        assert_eq!((db.shown(), db.published.address), (Live, Some(OLD_IP)), "{api:?}");
        db.restart_agent();
        assert_eq!(db.checked_ip(), Some(OLD_IP), "{api:?}");
        db.succeed();
        assert_eq!(db.shown(), Live, "{api:?}");
    }
}

#[test]
fn instance_fails_while_its_name_does_not_exist() {
    for api in BOTH_APIS {
        let mut db = Fixture::live_at_hostname(api);
        db.resolve(Err(CheckError::new("cannot resolve", "no such name")));
        assert_eq!((db.shown(), db.checked_ip()), (Failing, None), "{api:?}");
        db.succeed();
        assert_eq!(db.shown(), Failing, "{api:?}: another machine may have the address by now");
        db.resolve(Ok(OLD_IP));
        db.succeed();
        assert_eq!(db.shown(), Live, "{api:?}");
    }
}

#[test]
fn health_from_before_a_restart_does_not_follow_a_late_answer() {
    for api in BOTH_APIS {
        for check in [Http("/"), Ttl(90)] {
            let mut instance = api.instance(NAME, check);
            instance.set_resolved_address(OLD_IP);
            let mut before = Fixture::new(api, instance);
            before.succeed();
            for (answer, expected) in [(OLD_IP, Live), (NEW_IP, Failing)] {
                let mut db = before.restart(seconds(1));
                db.resolve(resolver_is_down());
                assert_eq!(db.shown(), Live, "{api:?}");
                db.resolve(Ok(answer));
                assert_eq!(db.shown(), expected, "{api:?}");
                db.succeed();
                assert_eq!((db.shown(), db.published.address), (Live, Some(answer)), "{api:?}");
            }
        }
    }
}
