//! Lets a heavy simulation run a small sample by default, and the full one with `-- --ignored stress`.

#[derive(Clone, Copy)]
pub(crate) enum Sample {
    Small,
    Full,
}

impl Sample {
    pub(crate) fn pick<T>(self, small: T, full: T) -> T {
        match self {
            Self::Small => small,
            Self::Full => full,
        }
    }
}

/// Defines the tests `NAME::small` and `NAME::stress` for the function `NAME`, which takes a [`Sample`].
macro_rules! sampled_test {
    ($name:ident) => {
        mod $name {
            #[test]
            fn small() {
                super::$name(crate::sample::Sample::Small);
            }

            #[test]
            #[ignore = "the full sample"]
            fn stress() {
                super::$name(crate::sample::Sample::Full);
            }
        }
    };
}

pub(crate) use sampled_test;
