//! Lets a slow test run a few seeds by default, and all of them with `-- --ignored stress`.

/// Defines the tests `NAME::small` and `NAME::stress`, which pass a range of seeds to the async function `NAME`.
macro_rules! sampled_test {
    ($name:ident, small: $small:expr, full: $full:expr) => {
        mod $name {
            #[tokio::test(start_paused = true)]
            async fn small() {
                super::$name($small).await;
            }

            #[tokio::test(start_paused = true)]
            #[ignore = "the full sample"]
            async fn stress() {
                super::$name($full).await;
            }
        }
    };
}

pub(crate) use sampled_test;
