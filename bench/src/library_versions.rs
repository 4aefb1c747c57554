//! Reads the versions of the peer libraries from `Cargo.lock`, so that the results name what was actually
//! built.

/// The contents of this workspace's `Cargo.lock`.
const LOCK_FILE: &str = include_str!("../Cargo.lock");

/// Returns the label `chitchat VERSION`.
pub(crate) fn chitchat_label() -> String {
    name_with_version("chitchat")
}

/// Returns the label `foca VERSION`.
pub(crate) fn foca_label() -> String {
    name_with_version("foca")
}

/// Returns the label `hrw-hash VERSION`.
pub(crate) fn hrw_hash_label() -> String {
    name_with_version("hrw-hash")
}

/// Returns the label `hashring VERSION`.
pub(crate) fn hashring_label() -> String {
    name_with_version("hashring")
}

fn name_with_version(package: &str) -> String {
    let version = find_version(LOCK_FILE, package).expect("the package is in the lock file");
    format!("{package} {version}")
}

fn find_version<'a>(lock_file: &'a str, package: &str) -> Option<&'a str> {
    let mut lines = lock_file.lines();
    lines.find(|line| line.strip_prefix("name = ").is_some_and(|name| name.trim_matches('"') == package))?;
    Some(lines.next()?.strip_prefix("version = ")?.trim_matches('"'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_versions_from_the_lock_file() {
        let lock_file = "[[package]]\nname = \"foca-tools\"\nversion = \"9.9.9\"\n\n\
                    [[package]]\nname = \"foca\"\nversion = \"2.0.1\"\n";
        assert_eq!(find_version(lock_file, "foca"), Some("2.0.1"));
        assert_eq!(find_version(lock_file, "swim"), None);
        assert!(chitchat_label().starts_with("chitchat 0."));
        assert!(foca_label().starts_with("foca "));
    }
}
