//! Runs the examples of the README and of `docs/`, page by page, and compares what they print with what stands there:
//! `cargo test -p tidings-agent --test it -- --ignored docs`. Rust is compiled by the crate `manual`.

use std::fmt::Write as _;
use std::time::Duration;

use crate::machines::{MACHINES, Machines};
use crate::pages::{self, Command, Example};

/// What does not run here, by how it begins, and why. It is parsed, as JavaScript is, which needs a browser.
const PARSED: [(&str, &str); 8] = [
    ("cargo ", "builds the project"),
    ("ssh ", "needs a server of SSH"),
    ("systemctl ", "needs systemd"),
    ("install ", "writes into the system"),
    ("tidings sim fuzz ", "takes minutes"),
    ("tidings sim lab mongering", "takes minutes"),
    ("pip ", "needs the internet"),
    ("openapi-python-client ", "is a program of others"),
];

/// Starts an agent alone.
const ALONE: &str = "tidings agent >agent.log 2>&1 & tidings wait --at-least 1";
/// Starts one of three agents that know each other.
const START: &str =
    "tidings agent --seed 10.0.0.7 --seed 10.0.0.8 --seed 10.0.0.9 --allow-requests '*' >agent.log 2>&1 &";
/// Waits for the other two.
const MEET: &str = "tidings wait --at-least 3 --converged";
/// Starts a web server at port 8080.
const WEB: &str = "mkdir site; echo fine >site/health; hostname >site/index.html
    python3 -m http.server --directory site 8080 >web.log 2>&1 &
    curl -s --retry 9 --retry-connrefused http://127.0.0.1:8080/";
/// Provides the scenario files that a reader has in a checkout.
const SCENARIOS: &str = concat!("cp -r '", env!("CARGO_MANIFEST_DIR"), "/../../scenarios' .");

/// What a page takes for granted: the page, the beginning of the command before which it is done (the first one if that is
/// empty), the machines, and what is typed there.
const GIVEN: &[(&str, &str, &[&str], &str)] = &[
    ("docs/command-line.md", "", &MACHINES, START),
    ("docs/command-line.md", "", &MACHINES, MEET),
    ("docs/command-line.md", "tidings wait", &["api-1"], "tidings set service/web 10.0.0.7:8080"),
    ("docs/configuration.md", "", &["api-1"], "echo 'cluster = \"shop\"' >tidings.toml"),
    ("docs/how-gossip-works.md", "", &["api-1"], SCENARIOS),
    ("docs/http.md", "", &["api-1"], ALONE),
    ("docs/messages.md", "", &["api-1"], ALONE),
    // The subscriber that was just started is there.
    (
        "docs/messages.md",
        "tidings query load",
        &["api-1"],
        "until tidings query load --wait 1m | grep '^1 answer'; do :; done",
    ),
    (
        "docs/operations.md",
        "tidings status | head",
        &["api-1"],
        "tidings agent --config tidings.toml >agent.log 2>&1 &
         until tidings status | grep 'no seed has answered'; do :; done",
    ),
    ("docs/operations.md", "tidings doctor", &["api-1"], "tidings leave; wait"),
    ("docs/operations.md", "tidings doctor", &["api-2", "api-3"], START),
    ("docs/operations.md", "tidings doctor", &["api-2", "api-3"], "tidings wait --at-least 2"),
    (
        "docs/operations.md",
        "tidings doctor",
        &["api-2"],
        "nft 'table ip way { chain i { type filter hook input priority 0; iifname eth0 meta l4proto udp drop; }; }'",
    ),
    ("docs/operations.md", "tidings status --check", &["api-2"], "nft 'delete table ip way'"),
    ("docs/operations.md", "tidings status --check", &["api-1"], START),
    ("docs/operations.md", "tidings status --check", &["api-1"], MEET),
    ("docs/security.md", "tidings agent --api-token-file", &["api-1"], "tidings leave; wait"),
    (
        "docs/security.md",
        "tidings agent --api 0.0.0.0",
        &["api-1"],
        "tidings leave --api-token-file token; wait",
    ),
    (
        "docs/security.md",
        "tidings status --api unix:",
        &["api-1"],
        "tidings agent --listen 127.0.0.1:8436 --api unix:/run/tidings/api.sock >agent.log 2>&1 &
         tidings wait --at-least 1 --api unix:/run/tidings/api.sock",
    ),
    ("docs/services.md", "", &MACHINES, START),
    ("docs/services.md", "", &MACHINES, MEET),
    ("docs/services.md", "", &["api-1"], WEB),
    ("docs/simulator.md", "", &["api-1"], SCENARIOS),
];

/// What a page invents, and the command that says what it is here.
const INVENTED: [(&str, &str); 2] = [
    ("1f007390", "$(tidings keyring list | awk 'END { print $4 }')"),
    (
        "1795493770604:7",
        r#"$(tidings get api-2 lease/job -o json | sed 's/.*"version":\([0-9]*\),"generation":\([0-9]*\).*/\2:\1/')"#,
    ),
];

/// The programs in Python, each by a part of it, with the command that runs it and what that prints.
const PROGRAMS: [(&str, &str, &str); 5] = [
    (
        "ttl:15s",
        "python3 program.py >program.log 2>&1 & tidings wait --service web",
        "1 live instance of web, after 395 ms",
    ),
    // Only parsed: it needs the client that another program makes.
    ("tidings_client", "python3 -m py_compile program.py", ""),
    ("print(live(", "python3 program.py", "['127.0.0.1:8080']"),
    ("lease/report", "head -n 1 < <(python3 -u program.py)", "it is my job"),
    (
        "Last-Event-ID",
        "tidings set config/color green >set.log; head -n 1 < <(python3 -u program.py)",
        "{'api-1': {'config/color': 'green'}}",
    ),
];

/// Words that stand for each other in what a command prints: by chance it is this one or that one.
const EITHER: [(&str, &[&str]); 2] =
    [("tidings trace", &["api-2", "api-3", "rumor", "round"]), ("$(tidings pick", &["api-2", "api-3"])];

/// What `command` printed, without what differs from run to run: numbers that are measured, and the widths of columns.
fn without_chance(command: &str, text: &str) -> String {
    let names = ["10.0.0.7", "10.0.0.8", "10.0.0.9", "127.0.0.1", "api-1", "api-2", "api-3"];
    let counted = [" live", " unreachable", " departed", " instance", " answer"];
    let mut out = String::new();
    let mut rest = text.trim_end();
    while let Some(c) = rest.chars().next() {
        let name = names.iter().find(|name| rest.starts_with(**name)).map_or(0, |name| name.len());
        let is_part = |c: char| c.is_ascii_digit() || c == '.';
        let number = if c.is_ascii_digit() { rest.find(|c| !is_part(c)).unwrap_or(rest.len()) } else { 0 };
        let (token, after) = rest.split_at(if name > 0 { name } else { number.max(c.len_utf8()) });
        let is_measured = name == 0 && number > 0 && !counted.iter().any(|what| after.starts_with(what));
        if c != ' ' || !out.ends_with([' ', '\n']) {
            out.push_str(if is_measured { "N" } else { token });
        }
        rest = after;
    }
    let words = EITHER.iter().filter(|either| command.contains(either.0)).flat_map(|either| either.1);
    words.fold(out.replace(" \n", "\n"), |out, word| out.replace(word, "?"))
}

/// Returns whether `quoted` is an exact excerpt of `output`. A line of three dots stands for omitted lines.
fn is_excerpt(quoted: &[&str], output: &[&str]) -> bool {
    match quoted {
        [] => output.is_empty(),
        ["...", rest @ ..] => (1..=output.len()).any(|omitted| is_excerpt(rest, &output[omitted..])),
        [line, rest @ ..] => output.first() == Some(line) && is_excerpt(rest, &output[1..]),
    }
}

/// How many lines to read of a command that goes on until it is interrupted, if it is one.
fn lines(Command { text, output }: &Command) -> Option<usize> {
    let runs_on = text.starts_with("tidings agent") && !text.ends_with('&') || text.ends_with("--watch");
    runs_on.then(|| output.lines().count().max(1))
}

/// Runs a command at a machine, and says what is wrong with it. Where no output stands below it, it has to succeed.
fn run(machines: &mut Machines, machine: &str, command: &Command, is_shown: bool) -> Option<String> {
    let Command { text, output } = command;
    let is_parsed = PARSED.iter().any(|(begin, _)| text.starts_with(begin));
    let here = INVENTED.iter().fold(text.clone(), |text, (what, here)| text.replace(what, here));
    let typed = if is_parsed { format!("bash -nc '{}'", text.replace('\'', "'\\''")) } else { here };
    let said = machines.run(machine, &typed, lines(command));
    let is_right = if output.is_empty() || is_parsed || !is_shown {
        said.code == "0"
    } else if text.starts_with("tidings sim ") {
        // The simulator is deterministic, so the numbers have to match as well.
        said.code == "0" && is_excerpt(&Vec::from_iter(output.lines()), &Vec::from_iter(said.out.lines()))
    } else {
        without_chance(text, &said.out) == without_chance(text, output)
    };
    (!is_right).then(|| format!("{machine}$ {text}\n{}{}exit code {}\n", said.out, said.errors, said.code))
}

/// The commands of an example. One that is a file is given to a command that reads it.
fn commands(machines: &Machines, Example { kind, text, .. }: &Example) -> Vec<Command> {
    let (file, command, output) = match kind.as_str() {
        "console" => return pages::commands(text),
        "toml" if text.contains("[package]") => {
            toml::from_str::<toml::Table>(text).unwrap_or_else(|error| panic!("{error}\n{text}"));
            return Vec::new();
        }
        "toml" if text.contains("[[step]]") => ("scenario.toml", "tidings sim run scenario.toml", ""),
        "toml" => ("tidings.toml", "tidings config show --config tidings.toml", ""),
        "yaml" => ("prometheus.yaml", "promtool check config --syntax-only prometheus.yaml", ""),
        "json" => ("example.json", "python3 -m json.tool example.json", ""),
        "js" => ("page.js", "node --check page.js", ""),
        "haproxy" => ("haproxy.cfg", "haproxy -c -f haproxy.cfg", ""),
        "python" => {
            let program = PROGRAMS.iter().find(|program| text.contains(program.0));
            let (_, command, output) = program.unwrap_or_else(|| panic!("how does this run?\n{text}"));
            ("program.py", *command, *output)
        }
        // `tools/resolvers.rs` runs what these configure.
        "ini" | "conf" | "corefile" => return Vec::new(),
        _ if pages::is_rust(kind) => return Vec::new(),
        _ => panic!("how do examples in {kind:?} run?\n{text}"),
    };
    for machine in MACHINES {
        machines.write(machine, file, text);
    }
    vec![Command { text: command.to_owned(), output: output.to_owned() }]
}

/// Goes through a page.
fn play(page: &str) {
    let mut machines = Machines::new(page.rsplit('/').next().unwrap(), Duration::from_secs(60));
    let mut wrong = String::new();
    let mut given: Vec<_> = GIVEN.iter().filter(|given| given.0 == page).collect();
    for example in pages::examples(&pages::read(page)) {
        for command in commands(&machines, &example) {
            given.retain(|(_, before, at, script)| {
                let is_now = command.text.starts_with(before);
                for machine in at.iter().filter(|_| is_now) {
                    let said = machines.run(machine, script, None);
                    assert_eq!(said.code, "0", "{machine}: {script}\n{}{}", said.out, said.errors);
                }
                !is_now
            });
            for (number, machine) in example.machines.iter().enumerate() {
                // The page shows what the first machine prints.
                if let Some(what) = run(&mut machines, machine, &command, number == 0) {
                    writeln!(wrong, "{what}").unwrap();
                }
            }
        }
    }
    assert!(given.is_empty(), "{page} has no such commands any more: {given:?}");
    assert!(wrong.is_empty(), "{page} does not say what this prints:\n\n{wrong}");
}

macro_rules! play {
    ($($name:ident $page:literal)*) => {
        /// The pages with examples.
        const PAGES: &[&str] = &[$($page),*];

        $(#[test]
        #[ignore = "needs root, ip and nft"]
        fn $name() {
            play($page);
        })*
    };
}

play! {
    readme "README.md"
    command_line "docs/command-line.md"
    configuration "docs/configuration.md"
    figures "docs/figures.md"
    getting_started "docs/getting-started.md"
    how_gossip_works "docs/how-gossip-works.md"
    http "docs/http.md"
    messages "docs/messages.md"
    operations "docs/operations.md"
    page "docs/page.md"
    security "docs/security.md"
    services "docs/services.md"
    simulator "docs/simulator.md"
}

#[test]
fn no_page_is_left_out_and_no_exception_is_left_over() {
    let mut examples = Vec::new();
    for page in pages::all() {
        let mut own = pages::examples(&pages::read(&page));
        own.retain(|example| !pages::is_rust(&example.kind));
        assert_eq!(PAGES.contains(&&*page), !own.is_empty(), "{page}");
        examples.extend(own);
    }
    let consoles = examples.iter().filter(|example| example.kind == "console");
    let commands: Vec<_> = consoles.flat_map(|example| pages::commands(&example.text)).collect();
    for (begin, why) in PARSED {
        assert!(commands.iter().any(|command| command.text.starts_with(begin)), "{begin}: {why}");
    }
    let parts = INVENTED.iter().map(|one| one.0).chain(EITHER.iter().map(|one| one.0));
    for part in parts.chain(PROGRAMS.iter().map(|one| one.0)) {
        assert!(examples.iter().any(|example| example.text.contains(part)), "{part}");
    }
}

#[test]
fn only_what_is_measured_may_differ() {
    let same = |command, one, other| without_chance(command, one) == without_chance(command, other);
    assert!(same(
        "",
        "live  api-1  0.1  12\n2 live, after 9 ms",
        "live  api-1  10.0     7  \n2 live, after 1.5 ms\n"
    ));
    assert!(!same("", "2 live, after 9 ms", "3 live, after 9 ms"));
    assert!(!same("", "api-2 at 10.0.0.8:8080", "api-3 at 10.0.0.8:8080"));
    assert!(!same("", "api-2 at 10.0.0.8:8080", "api-2 at 10.0.0.9:8080"));
    assert!(same("curl $(tidings pick web)", "api-2", "api-3"));
    assert!(!same("curl $(tidings pick web)", "api-2", "api-1"));
}

#[test]
fn an_excerpt_omits_lines_only_where_it_says_so() {
    let output = ["a", "b", "c"];
    assert!(is_excerpt(&["a", "b", "c"], &output));
    assert!(is_excerpt(&["a", "..."], &output));
    assert!(is_excerpt(&["...", "b", "..."], &output));
    assert!(!is_excerpt(&["a", "b"], &output));
    assert!(!is_excerpt(&["b", "..."], &output));
    assert!(!is_excerpt(&["a", "b", "c", "..."], &output));
}

#[test]
fn every_command_of_the_introduction_to_gossip_really_runs() {
    let examples = pages::examples(&pages::read("docs/how-gossip-works.md"));
    let commands: Vec<_> = examples.iter().flat_map(|example| pages::commands(&example.text)).collect();
    assert!(!commands.is_empty());
    for Command { text, .. } in commands {
        assert!(!PARSED.iter().any(|(begin, _)| text.starts_with(begin)), "{text} is only parsed");
    }
}
