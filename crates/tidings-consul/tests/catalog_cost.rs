//! Counts the bytes that the catalog allocates, to show that its cost does not grow with its size.
//!
//! These tests have their own executable, because counting replaces the global allocator.

use tidings_consul::{ApiRequest, Directory, Host, LatestCheckOutputs};
use tidings_core::Key;

fn set_hosts(directory: &mut Directory, names: &[&str]) {
    let host = Host { address: [10, 0, 0, 1].into(), is_up: true };
    directory.set_hosts(names.iter().map(|&name| (name.to_owned(), host.clone())).collect(), 1_000);
}

fn register(directory: &mut Directory, service: usize, id: usize, version: u64) {
    let value = format!(r#"{{"port": 80, "tags": {{"version": "{version}"}}}}"#);
    let key = Key::new(&format!("service/web-{service}/{id}")).unwrap();
    directory.apply_write("owner", &key, version, Some(&value.as_bytes().into()), 1_000);
}

fn directory_with(services: usize, instances_each: usize) -> Directory {
    let mut directory = Directory::new("local", "dc1", 1_000);
    set_hosts(&mut directory, &["local", "owner", "empty"]);
    for number in 0..services * instances_each {
        register(&mut directory, number / instances_each, number % instances_each, 1);
    }
    directory
}

fn read(directory: &Directory, path: &str) -> String {
    let path: Vec<_> = path.split('/').map(str::to_owned).collect();
    let Ok(ApiRequest::Question(request)) = ApiRequest::parse("GET", &path, &[], b"", "dc1") else {
        panic!()
    };
    directory.respond(&request, &LatestCheckOutputs::default()).body
}

fn allocated_bytes(work: impl FnOnce()) -> u64 {
    allocation_counter::measure(work).bytes_total
}

#[test]
fn a_change_a_lookup_and_a_lost_node_cost_the_same_at_ten_times_the_catalog() {
    let steps: [fn(&mut Directory); 3] = [
        |directory| register(directory, 7, 0, 2),
        |directory| assert!(read(directory, "health/service/web-7").contains("web-7:4")),
        |directory| {
            set_hosts(directory, &["local", "owner"]);
            directory.forget_node("empty", 1_000);
        },
    ];
    let mut directories = [100, 1_000].map(|services| directory_with(services, 5));
    for step in steps {
        let [small, large] = directories.each_mut().map(|directory| allocated_bytes(|| step(directory)));
        assert!(large <= small * 3 / 2, "{small} bytes, and {large} at ten times the catalog");
    }
}

#[test]
fn the_list_of_services_does_not_read_the_unchanged_ones() {
    let [small, large] = [2, 20].map(|instances_each| {
        let mut directory = directory_with(500, instances_each);
        read(&directory, "catalog/services");
        register(&mut directory, 500, 0, 2);
        allocated_bytes(|| assert!(read(&directory, "catalog/services").contains("version=2")))
    });
    assert!(large < small * 3 / 2, "{small} bytes, and {large} with ten times the instances");
}
