//! The libFuzzer entry point for [`tidings_fuzz::fuzz_store`].
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    tidings_fuzz::fuzz_store(bytes);
});
