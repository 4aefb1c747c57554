//! A short, reproducible fuzz run over all targets that works on a stable toolchain.
//!
//! Usage: `smoke [--seconds N] [--seed N] [--target NAME]`. The run mutates the seed corpus without coverage
//! guidance. An input that makes a target panic is printed as hex. Add that input to the target's seed
//! folder, and every later run tries it first.

use std::panic::{self, AssertUnwindSafe};
use std::process::ExitCode;
use std::time::{Duration, Instant};
use std::{env, fs, io};

use tidings_core::Rng;
use tidings_fuzz::{FuzzTarget, TARGETS, mutate};

/// The maximum number of successfully parsed inputs that are kept for further mutation.
const MAX_INPUT_POOL_SIZE: usize = 2_000;

struct SmokeRunOptions {
    seconds: u64,
    rng_seed: u64,
    target: Option<String>,
}

fn main() -> Result<ExitCode, String> {
    let options = parse_options(env::args().skip(1))?;
    let is_selected = |target: &&FuzzTarget| options.target.as_deref().is_none_or(|name| name == target.name);
    let targets: Vec<_> = TARGETS.iter().filter(is_selected).collect();
    let Some(time_per_target) =
        Duration::from_secs(options.seconds).checked_div(targets.len().try_into().unwrap_or(0))
    else {
        return Err("there is no such target".to_owned());
    };
    for target in targets {
        let seeds =
            read_seed_corpus(target).map_err(|error| format!("the seeds of {}: {error}", target.name))?;
        if let Err(bytes) = run_target(target, seeds, options.rng_seed, time_per_target) {
            println!("{} breaks on {}", target.name, to_hex(&bytes));
            return Ok(ExitCode::FAILURE);
        }
    }
    Ok(ExitCode::SUCCESS)
}

fn parse_options(mut args: impl Iterator<Item = String>) -> Result<SmokeRunOptions, String> {
    let mut options = SmokeRunOptions { seconds: 10, rng_seed: 1, target: None };
    while let Some(flag) = args.next() {
        let value = args.next().ok_or_else(|| format!("{flag} wants a value"))?;
        let number = value.parse().map_err(|_| format!("{value} is no number"));
        match flag.as_str() {
            "--seconds" => options.seconds = number?,
            "--seed" => options.rng_seed = number?,
            "--target" => options.target = Some(value),
            _ => return Err(format!("{flag} is not known here")),
        }
    }
    Ok(options)
}

/// Reads the seed corpus of `target`, sorted by file name.
fn read_seed_corpus(target: &FuzzTarget) -> io::Result<Vec<Vec<u8>>> {
    let mut paths =
        target.seed_dir().read_dir()?.map(|entry| Ok(entry?.path())).collect::<io::Result<Vec<_>>>()?;
    paths.sort();
    paths.into_iter().map(fs::read).collect()
}

/// Runs `target` on its seeds, and then on mutated inputs for `duration`. The error is the first input that
/// made the target panic.
fn run_target(
    target: &FuzzTarget,
    seeds: Vec<Vec<u8>>,
    random_seed: u64,
    duration: Duration,
) -> Result<(), Vec<u8>> {
    let deadline = Instant::now() + duration;
    let mut rng = Rng::new(random_seed);
    let mut pool = seeds.clone();
    let mut tried_count = 0_u64;
    let mut parsed_count = 0_u64;
    for bytes in seeds {
        run_input(target, bytes)?;
    }
    while Instant::now() < deadline {
        let (bytes, is_parsed) = run_input(target, mutate(&mut rng, target.shape, &pool))?;
        tried_count += 1;
        parsed_count += u64::from(is_parsed);
        if is_parsed && pool.len() < MAX_INPUT_POOL_SIZE {
            pool.push(bytes);
        } else if is_parsed {
            let index = rng.random_below(MAX_INPUT_POOL_SIZE);
            pool[index] = bytes;
        }
    }
    println!("{}: {tried_count} tried, {parsed_count} understood", target.name);
    Ok(())
}

/// Runs `target` on one input. Returns the input and whether it parsed, or the input as the error if the
/// target panicked.
fn run_input(target: &FuzzTarget, bytes: Vec<u8>) -> Result<(Vec<u8>, bool), Vec<u8>> {
    match panic::catch_unwind(AssertUnwindSafe(|| (target.run)(&bytes))) {
        Ok(is_parsed) => Ok((bytes, is_parsed)),
        Err(_) => Err(bytes),
    }
}

fn to_hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}
