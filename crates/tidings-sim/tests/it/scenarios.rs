//! Scenario files that are wrong.

use tidings_sim::scenario::Scenario;

#[test]
fn what_is_no_scenario_is_refused_with_the_reason() {
    let with = |line: &str| format!("name = \"x\"\nnodes = 3\nchaos = \"10s\"\n{line}\n");
    let step = |lines: &str| with(&format!("[[step]]\nat = \"1s\"\n{lines}"));
    for (text, reason) in [
        (with("fanuot = 2"), "unknown field `fanuot`"),
        (with("seeds = 4"), "seeds is 4: it must be from 1 to the number of nodes"),
        (with("mode = \"shove\""), "`shove` is no mode: push-pull, push or pull"),
        (with("interval = \"1\""), "`1` is no duration: write it as 500ms, 1s or 2m"),
        (with("fanout = 99"), "the fan-out is 99: it must be from 1 to 32"),
        (step("do = \"crush\"\nnode = 1"), "unknown variant `crush`"),
        (step("do = \"crash\"\nnode = 1\nstay = true"), "unknown field `stay`"),
        (step("do = \"crash\""), "missing field `node`"),
        (
            with("[[step]]\nat = \"20s\"\ndo = \"crash\"\nnode = 1"),
            "step 1, crashes at 20s: at is 20s: after the chaos nothing happens but writes",
        ),
        (
            with("[[step]]\nat = \"10s\"\ndo = \"delete\"\nnode = 1\nkey = \"k\""),
            "step 1, deletes at 10s: at is 10s: the chaos and the load are over by then",
        ),
        (
            step("do = \"loss\"\nshare = 1.5"),
            "step 1, losses at 1s: share is 1.5: a share must be from 0 to 1",
        ),
        (step("do = \"loss\"\nshare = nan"), "share is NaN: a share must be from 0 to 1"),
        (step("do = \"bursts\"\nbegins = 0.1\nends = -1.0\nloss = 1.0"), "ends is -1: a share"),
        (step("do = \"hold\"\nshare = 0.1\nmost = \"25h\""), "most is 1day 1h: it must be a day at most"),
        (step("for = \"2days\"\ndo = \"pause\"\nnode = 1\nlossy = true"), "for is 2days: it must be a day"),
        (step("for = \"2s\"\ndo = \"crash\"\nnode = 1"), "for is 2s: it happens at once: leave it out"),
        (
            step("every = \"1s\"\nfor = \"2s\"\ndo = \"pause\"\nnode = 1\nlossy = true"),
            "every is 1s: it must be as long as it lasts at least, which is 2s",
        ),
        (step("every = \"0s\"\ndo = \"join\""), "every is 0s: it must be a millisecond at least"),
        (
            step("every = \"1s\"\ndo = \"pause\"\nnode = 1\nlossy = true"),
            "every is 1s: say for how long it lasts each time, with `for`",
        ),
        (step("do = \"loss-at\"\nnodes = [1]\nshare = 2"), "share is 2: a share must be from 0 to 1"),
        (step("do = \"loss-at\"\nnodes = [9]\nshare = 0.5"), "node is 9: there are 3, numbered from 0"),
        (step("do = \"crash\"\nnode = 3"), "node is 3: there are 3, numbered from 0"),
        (step("do = \"split\"\nsides = [[0], [1, 7]]"), "node is 7: there are 3, numbered from 0"),
        (step("do = \"clock\"\nnode = 1\nby = 9000000000000"), "a clock jumps by a hundred years at most"),
        (
            step("do = \"set\"\nnode = 1\nkey = \"k\"\nbytes = 9000000000000"),
            "bytes is 9000000000000: it must be",
        ),
        (step("do = \"set\"\nnode = 1\nkey = \"k\"\nvalue = \"v\"\nbytes = 3"), "give it or bytes, not both"),
        (step("do = \"set\"\nnode = 1\nkey = \"\""), "key is \"\": "),
        (step("do = \"set\"\nnode = 1\nkey = \"tidings/x\""), "it belongs to the protocol: take another one"),
        (step("do = \"publish\"\nnode = 1\ntopic = \"\""), "topic is \"\": the topic is empty"),
        (step("do = \"move-subscribers\"\nnode = 1\nto = 3"), "node is 3: there are 3"),
        (step("do = \"set-many\"\nnode = 1\nkeys = []"), "keys is empty: name one at least"),
        (step("do = \"set-many\"\nnode = 1\nkeys = [\"a\", \"a\"]"), "key is a: it is there twice"),
    ] {
        let error = Scenario::parse(&text).expect_err(&text).to_string();
        assert!(error.contains(reason), "{error}, not {reason}");
    }
}
