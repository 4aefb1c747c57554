//! Validation of scenario files: each kind of mistake is rejected with an error that explains it.

use tidings_sim::scenario::Scenario;

#[test]
fn invalid_scenario_is_rejected_with_a_reason() {
    let with_toml = |extra_toml: &str| format!("name = \"x\"\nnodes = 3\nchaos = \"10s\"\n{extra_toml}\n");
    let with_step = |step_toml: &str| with_toml(&format!("[[step]]\nat = \"1s\"\n{step_toml}"));
    for (toml, reason) in [
        (with_toml("fanuot = 2"), "unknown field `fanuot`"),
        (with_toml("seeds = 4"), "seeds is 4: it must be from 1 to the number of nodes"),
        (with_toml("mode = \"shove\""), "`shove` is no mode: push-pull, push or pull"),
        (with_toml("interval = \"1\""), "`1` is no duration: write it as 500ms, 1s or 2m"),
        (with_toml("fanout = 99"), "the fan-out is 99: it must be from 1 to 32"),
        (with_step("do = \"crush\"\nnode = 1"), "unknown variant `crush`"),
        (with_step("do = \"crash\"\nnode = 1\nstay = true"), "unknown field `stay`"),
        (with_step("do = \"crash\""), "missing field `node`"),
        (
            with_toml("[[step]]\nat = \"20s\"\ndo = \"crash\"\nnode = 1"),
            "step 1, crashes at 20s: at is 20s: after the chaos nothing happens but writes",
        ),
        (
            with_toml("[[step]]\nat = \"10s\"\ndo = \"delete\"\nnode = 1\nkey = \"k\""),
            "step 1, deletes at 10s: at is 10s: the chaos and the load are over by then",
        ),
        (
            with_step("do = \"loss\"\nshare = 1.5"),
            "step 1, losses at 1s: share is 1.5: a share must be from 0 to 1",
        ),
        (with_step("do = \"loss\"\nshare = nan"), "share is NaN: a share must be from 0 to 1"),
        (with_step("do = \"bursts\"\nbegins = 0.1\nends = -1.0\nloss = 1.0"), "ends is -1: a share"),
        (
            with_step("do = \"hold\"\nshare = 0.1\nmost = \"25h\""),
            "most is 1day 1h: it must be a day at most",
        ),
        (
            with_step("for = \"2days\"\ndo = \"pause\"\nnode = 1\nlossy = true"),
            "for is 2days: it must be a day",
        ),
        (with_step("for = \"2s\"\ndo = \"crash\"\nnode = 1"), "for is 2s: it happens at once: leave it out"),
        (
            with_step("every = \"1s\"\nfor = \"2s\"\ndo = \"pause\"\nnode = 1\nlossy = true"),
            "every is 1s: it must be as long as it lasts at least, which is 2s",
        ),
        (with_step("every = \"0s\"\ndo = \"join\""), "every is 0s: it must be a millisecond at least"),
        (
            with_step("every = \"1s\"\ndo = \"pause\"\nnode = 1\nlossy = true"),
            "every is 1s: say for how long it lasts each time, with `for`",
        ),
        (with_step("do = \"loss-at\"\nnodes = [1]\nshare = 2"), "share is 2: a share must be from 0 to 1"),
        (with_step("do = \"loss-at\"\nnodes = [9]\nshare = 0.5"), "node is 9: there are 3, numbered from 0"),
        (with_step("do = \"crash\"\nnode = 3"), "node is 3: there are 3, numbered from 0"),
        (with_step("do = \"split\"\nsides = [[0], [1, 7]]"), "node is 7: there are 3, numbered from 0"),
        (
            with_step("do = \"clock\"\nnode = 1\nby = 9000000000000"),
            "a clock jumps by a hundred years at most",
        ),
        (
            with_step("do = \"set\"\nnode = 1\nkey = \"k\"\nbytes = 9000000000000"),
            "bytes is 9000000000000: it must be",
        ),
        (
            with_step("do = \"set\"\nnode = 1\nkey = \"k\"\nvalue = \"v\"\nbytes = 3"),
            "give it or bytes, not both",
        ),
        (with_step("do = \"set\"\nnode = 1\nkey = \"\""), "key is \"\": "),
        (
            with_step("do = \"set\"\nnode = 1\nkey = \"tidings/x\""),
            "it belongs to the protocol: take another one",
        ),
        (with_step("do = \"publish\"\nnode = 1\ntopic = \"\""), "topic is \"\": the topic is empty"),
        (with_step("do = \"move-subscribers\"\nnode = 1\nto = 3"), "node is 3: there are 3"),
        (with_step("do = \"set-many\"\nnode = 1\nkeys = []"), "keys is empty: name one at least"),
        (with_step("do = \"set-many\"\nnode = 1\nkeys = [\"a\", \"a\"]"), "key is a: it is there twice"),
    ] {
        let error = Scenario::parse(&toml).expect_err(&toml).to_string();
        assert!(error.contains(reason), "{error}, not {reason}");
    }
}
