//! Compiles the Rust examples in the manual as doc tests, and runs those that can run.
//!
//! This is a separate crate because the manual's pages are not part of any published package.

macro_rules! doctest_pages {
    ($($name:ident $path:literal),*) => {$(
        #[cfg(doctest)]
        #[doc = include_str!(concat!("../../../", $path))]
        struct $name;
    )*};
}
doctest_pages! {
    Readme "README.md",
    ReadmeInChinese "README.zh-CN.md",
    Library "docs/library.md"
}
