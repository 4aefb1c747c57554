use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;

use tempfile::TempDir;
use tidings_api::error::CliError;

const ENV: &str =
    "# Settings\nexport mode=010\nname = \"café \\\"bar\\\"\" # comment\n\nnote='two\nlines'\nversion=1.10\n";
const JSON: &str = "// Settings\n{\"mode\": \"010\", \"name\": \"café \\\"bar\\\"\", /* comment */\n\"note\": \"two\\nlines\", \"version\": 1.10}\n";
const TOML: &str = "# Settings\nmode = '010'\n\"name\" = 'café \"bar\"' # comment\nnote = \"\"\"two\nlines\"\"\"\nversion = 1.10\n";
const YAML: &str =
    "# Settings\n---\nmode: 010\n'name': café \"bar\" # comment\nnote: |-\n  two\n  lines\nversion: 1.10\n";

fn read(path: &Path) -> Result<Vec<String>, String> {
    match super::read(path, None, "app/") {
        Ok(keys) => Ok(keys
            .iter()
            .map(|(name, value, _)| format!("{name}={}", String::from_utf8_lossy(value)))
            .collect()),
        Err(CliError::Message { message, .. }) => Err(message),
        Err(error) => panic!("{error:?}"),
    }
}

fn read_file(name: &str, content: impl AsRef<[u8]>) -> Result<Vec<String>, String> {
    let dir = TempDir::new().unwrap();
    fs::write(dir.path().join(name), content).unwrap();
    read(&dir.path().join(name))
}

#[test]
fn each_format_gives_the_same_keys_however_it_is_saved() {
    let expected = ["app/mode=010", "app/name=café \"bar\"", "app/note=two\nlines", "app/version=1.10"];
    let files = [(".env", ENV), ("a.env", ENV), (".env.production", ENV), ("a.json", JSON), ("a.toml", TOML)];
    for (name, text) in files.into_iter().chain([("a.yaml", YAML), ("a.yml", YAML)]) {
        let windows = format!("\u{feff}{}", text.replace('\n', "\r\n"));
        let utf16 = Vec::from_iter(windows.encode_utf16().flat_map(u16::to_le_bytes));
        for content in [text.as_bytes(), text.trim_end().as_bytes(), windows.as_bytes(), &utf16] {
            for name in [name.to_owned(), name.to_uppercase()] {
                assert_eq!(read_file(&name, content).unwrap(), expected, "{name}");
            }
        }
    }
}

#[test]
fn scalars_keep_their_text_and_lists_become_json() {
    let yaml = "db: {tls: no, id: 12345678901234567890123}\nports: [010, 1.10, '80', no, true, 1e999, {b: 1, a: x}]\n";
    let ports = r#"app/ports=["010",1.10,"80","no",true,1e999,{"b":1,"a":"x"}]"#;
    assert_eq!(
        read_file("a.yaml", yaml).unwrap(),
        ["app/db/tls=no", "app/db/id=12345678901234567890123", ports]
    );
    let toml = "at = 2027-01-10 08:00:00Z\n[db]\nsize = 1_000\n[[db.hosts]]\nport = 0x10\n";
    let expected = ["app/at=2027-01-10 08:00:00Z", "app/db/size=1_000", r#"app/db/hosts=[{"port":"0x10"}]"#];
    assert_eq!(read_file("a.toml", toml).unwrap(), expected);
    let env = "a=$HOME ${PATH}\nb={\"c\": 1}\nurl=http://x/#top\nempty=\n";
    let expected = ["app/a=$HOME ${PATH}", "app/b={\"c\": 1}", "app/url=http://x/#top", "app/empty="];
    assert_eq!(read_file(".env", env).unwrap(), expected);
}

#[test]
fn backslashes_are_escapes_only_in_double_quotes() {
    let env = [r#"a={"re":"\\d \"x\""}"#, r"b='\\host\new\'", r"c='1\n", r"2\'", r#"d="1\n\\""#, "e= # note"];
    let expected =
        [r#"app/a={"re":"\\d \"x\""}"#, r"app/b=\\host\new\", "app/c=1\\n\n2\\", "app/d=1\n\\", "app/e="];
    assert_eq!(read_file(".env", env.join("\n")).unwrap(), expected);
}

#[test]
fn closing_bracket_needs_no_indentation() {
    assert_eq!(
        read_file("a.yaml", "a: [\n  'x'\n]\nb: {\n  c: \"y\",\n}\n").unwrap(),
        ["app/a=[\"x\"]", "app/b/c=y"]
    );
}

#[test]
fn block_at_the_end_of_a_file_gains_no_line_feed() {
    assert_eq!(read_file("a.yaml", "a: |\n  x\nb: |\n  y").unwrap(), ["app/a=x\n", "app/b=y"]);
}

#[test]
fn own_entries_win_over_merged_ones() {
    let keys = read_file("a.yaml", "a: &a {x: 1, y: 2}\nb:\n  <<: *a\n  y: 3\n").unwrap();
    assert_eq!(keys, ["app/a/x=1", "app/a/y=2", "app/b/y=3", "app/b/x=1"]);
}

#[test]
fn what_is_ambiguous_is_refused_with_its_file_and_line() {
    let aliases = (1..30).fold("a0: &a0 [x, x]\n".to_owned(), |text, level| {
        text + &format!("a{level}: &a{level} [*a{0}, *a{0}]\n", level - 1)
    });
    for (name, text, expected) in [
        (".env", "a=1\nb='x\ny'\na=2\n", ".env:4: the name \"app/a\" occurs twice"),
        (".env", "a=1\ncolor=#fff\n", ".env:2: the value of color may be a comment"),
        (".env", "a=1\nb=\"x\n\n", ".env:2: the quote \" is never closed"),
        (".env", "a=1\nb\n", ".env:2: expected `=`"),
        (".env", "# nothing\n", ".env: it has no key"),
        ("a.json", "{\"a\": {\"x\": 1},\n\"a\": {\"y\": 1}}", "a.json:2: the name \"a\" occurs twice"),
        ("a.json", "{\"a\":\n[null]}", "a.json:2: a null"),
        ("a.json", "{\"a\": 1}\n{\"b\": 1}", "a.json:2: "),
        (".env", "color = #fff\n", ".env:1: the value of color may be a comment"),
        ("a.json", r#"{"a": "\d+"}"#, "a.json:1: Invalid escape"),
        (".env", "a=1\rb=#\r", ".env:2: the value of b may be a comment"),
        ("a.json", "[1]", "a.json:1: the document is not a table"),
        ("a.json", "{\"keys\": [{\"key\": \"a\", \"value\": \"b\"}]}", "a.json: it is an export"),
        ("a.toml", "a = 1\na = 2\n", "a.toml:2: duplicate key"),
        ("a.yaml", "a: {b: 1}\na/b: 2\n", "a.yaml:2: the name \"app/a/b\" occurs twice"),
        ("a.yaml", "a: 1\nb:\n\nc: 1\n", "a.yaml:2: a null"),
        ("a.yaml", "a: 1\n---\nb: 1\n", "a.yaml:2: a second document"),
        ("a.yaml", "a: 1\nb: !vault x\n", "a.yaml:2: the meaning of the tag"),
        ("a.yaml", "a: &a [*a]\n", "a.yaml:1: a value contains itself"),
        ("a.yaml", &aliases, "a.yaml:21: it expands to more than"),
        ("a.yaml", &format!("a: {}", "[".repeat(100_000)), "a.yaml:1: "),
        ("a.conf", "a=1", "a.conf: its name does not show its format"),
    ] {
        let message = read_file(name, text).unwrap_err();
        assert!(message.contains(expected), "{message}");
    }
}

#[test]
fn folder_gives_its_visible_files_byte_for_byte() {
    let dir = TempDir::new().unwrap();
    let folder = dir.path().join(".config");
    for (name, content) in
        [("a.json", "\u{feff}{\r\n"), ("sub/b", ""), (".hidden", "x"), (".git/HEAD", "x"), ("../secret", "x")]
    {
        fs::create_dir_all(folder.join(name).parent().unwrap()).unwrap();
        fs::write(folder.join(name), content).unwrap();
    }
    symlink("../a.json", folder.join("sub/c")).unwrap();
    symlink("nowhere", folder.join(".#a.json")).unwrap();
    symlink(&folder, dir.path().join("current")).unwrap();
    let expected = ["app/a.json=\u{feff}{\r\n", "app/sub/b=", "app/sub/c=\u{feff}{\r\n"];
    assert_eq!(read(&dir.path().join("current")).unwrap(), expected);
    symlink("../secret", folder.join("leak")).unwrap();
    assert!(read(&folder).unwrap_err().ends_with("leak: the link leads out of the folder"));
}
