//! Runs the checks of all fuzz targets on their first inputs, and on random changes of them. The changes are
//! the same in each run. `deploy/fuzz` finds more, because it continues with the inputs that reach new code.

use std::ops::Range;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::Duration;

use fastrand::Rng;
use wharf_fuzz::{TARGETS, Target};

/// Number of changed inputs for each target.
const CHANGED_INPUTS: u64 = 3000;
/// Largest number of changes of an input.
const MAX_CHANGES: usize = 4;
/// Largest number of bytes that a change inserts or removes.
const MAX_PART: usize = 64;
/// Bytes that have a meaning in many formats, or are the limits of numbers.
const SPECIAL_BYTES: &[u8] = b"\0\x01\x7f\x80\xff\n\r\t \"'\\/.,:;-_#$%&{}[]()<>=09aA~";

/// Longest time for the check of one input.
const CHECK_TIMEOUT: Duration = Duration::from_secs(20);

/// Runs the check of a target on inputs. Another thread does the work, so that an input which never ends is
/// reported, too.
fn check_inputs(target: &Target, inputs: impl Iterator<Item = Vec<u8>>) {
    let check = target.check;
    let (next, received) = mpsc::channel::<Vec<u8>>();
    let (ended, end) = mpsc::channel();
    thread::spawn(move || {
        for input in received {
            check(&input);
            let _ = ended.send(());
        }
    });
    for input in inputs {
        // Fails only if the thread has panicked, which the next line reports.
        let _ = next.send(input.clone());
        let problem = match end.recv_timeout(CHECK_TIMEOUT) {
            Ok(()) => continue,
            Err(RecvTimeoutError::Disconnected) => "failed",
            Err(RecvTimeoutError::Timeout) => "takes too long",
        };
        panic!("the check of {} {problem} for b\"{}\"", target.name, input.escape_ascii());
    }
}

/// Chooses a part of the data.
fn choose_part(random: &mut Rng, data: &[u8]) -> Range<usize> {
    let start = random.usize(..=data.len());
    start..random.usize(start..=data.len().min(start + MAX_PART))
}

/// Returns a seed with random changes. Some of them insert a part of another seed.
fn change_seed(random: &mut Rng, seeds: &[Vec<u8>]) -> Vec<u8> {
    let mut data = seeds[random.usize(..seeds.len())].clone();
    for _ in 0..random.usize(1..=MAX_CHANGES) {
        let part = choose_part(random, &data);
        match random.u8(..5) {
            0 => drop(data.drain(part)),
            1 => {
                let other = &seeds[random.usize(..seeds.len())];
                data.splice(part.start..part.start, other[choose_part(random, other)].to_vec());
            }
            2 => data.truncate(part.end),
            3 => data.insert(part.start, SPECIAL_BYTES[random.usize(..SPECIAL_BYTES.len())]),
            _ => {
                if let Some(byte) = data.get_mut(part.start) {
                    *byte ^= 1 << random.u8(..8);
                }
            }
        }
    }
    data
}

/// Returns a seed unchanged, truncated, and with single changed bytes: up to eight, spread over the whole
/// seed.
fn damage_seed(seed: &[u8]) -> impl Iterator<Item = Vec<u8>> {
    let damaged = (0..seed.len()).step_by(seed.len() / 8 + 1).map(|offset| {
        let mut damaged = seed.to_vec();
        damaged[offset] ^= 1;
        damaged
    });
    [seed.to_vec(), seed[..seed.len() / 2].to_vec()].into_iter().chain(damaged)
}

/// Checks each seed unchanged and damaged, and random changes of the seeds.
fn check_target(name: &str) {
    let target = TARGETS.iter().find(|target| target.name == name).expect("the target exists");
    let seeds = (target.seeds)();
    assert!(!seeds.is_empty());
    let changed = (0..CHANGED_INPUTS).map(|number| change_seed(&mut Rng::with_seed(number), &seeds));
    check_inputs(target, seeds.iter().flat_map(|seed| damage_seed(seed)).chain(changed));
}

/// Declares a test for each target, so that they run in parallel.
macro_rules! test_targets {
    ($($name:ident)*) => {
        $(#[test]
        fn $name() {
            check_target(stringify!($name));
        })*

        #[test]
        fn every_target_has_a_test() {
            assert_eq!(TARGETS.iter().map(|target| target.name).collect::<Vec<_>>(), [$(stringify!($name)),*]);
        }
    };
}

test_targets! { codec compose dockerfile documents entries layer logins messages names repositories requests routes targets sops }
