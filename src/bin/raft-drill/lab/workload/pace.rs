//! Decides when the next write and the next read of an instance may start.

use crate::lab::history::{Ms, Number};
use std::collections::BTreeMap;
use std::time::Duration;

/// A write that has been pending for this long no longer holds up the next. Twice the lab's own
/// delay is added, because more writes would only lengthen that delay.
const OVERTAKE_AFTER: Ms = 500;
/// The window lets each write take this long without lowering the rate.
const LATENCY_S: f64 = 0.1;
const WIDTH_MAX: usize = 32;
/// The window narrows while the lab's own delay of a write is longer than this.
const DELAY_MAX: Ms = 250;
/// The number of hanging writes beyond which an instance gets only one write in
/// [`OVERTAKE_AFTER`]. More would use up the connections of a database.
const HANGING_MAX: usize = 20;

/// The timeout of a read until the first success, which shows how long a read takes.
const FIRST_READ_WITHIN: Ms = 60_000;
/// The timeout of a later read, besides four times its usual duration.
const READ_WITHIN: Ms = 10_000;
/// All reads together list about this many numbers in a millisecond, which bounds the lab's work.
const NUMBERS_PER_MS: usize = 100;

/// The pending writes of one instance.
pub struct Window {
    /// How many writes may be young at once.
    width: usize,
    /// The width that the rate calls for.
    full_width: usize,
    /// The lab's own delay of the latest write that has ended.
    delay: Ms,
    /// When each write has started. A later write has a higher number.
    pending: BTreeMap<Number, Ms>,
}

impl Window {
    pub fn new(writes_per_s: f64) -> Self {
        #[expect(clippy::cast_sign_loss, reason = "a rate is positive")]
        let width = ((writes_per_s * LATENCY_S).ceil() as usize).clamp(1, WIDTH_MAX);
        Self { width, full_width: width, delay: 0, pending: BTreeMap::new() }
    }

    pub fn begin(&mut self, number: Number, now: Ms) {
        self.pending.insert(number, now);
    }

    pub fn learn_delay(&mut self, delay: Ms) {
        self.delay = delay;
        let width = if delay > DELAY_MAX { self.width - 1 } else { self.width + 1 };
        self.width = width.clamp(1, self.full_width);
    }

    pub fn end(&mut self, number: Number) {
        self.pending.remove(&number);
    }

    /// Ends the writes up to `number`. A writer that stays has passed over those in silence.
    pub fn end_until(&mut self, number: Number) {
        self.pending = self.pending.split_off(&(number + 1));
    }

    /// The time from which the next write may start, unless a write ends earlier.
    pub fn opens_at(&self) -> Ms {
        let is_full = self.pending.len() >= self.width + HANGING_MAX;
        let blocking = self.pending.values().nth_back(if is_full { 0 } else { self.width - 1 });
        blocking.map_or(0, |started| started + OVERTAKE_AFTER + 2 * self.delay)
    }
}

/// What the latest two successful reads of an instance have cost.
#[derive(Default)]
pub struct ReadCost {
    latest: Option<Ms>,
    previous: Ms,
    length: usize,
}

impl ReadCost {
    pub fn learn(&mut self, took: Ms, length: usize) {
        self.previous = self.latest.replace(took).unwrap_or_default();
        self.length = length;
    }

    pub fn timeout(&self) -> Ms {
        self.latest
            .map_or(FIRST_READ_WITHIN, |took| (READ_WITHIN + 4 * took).min(FIRST_READ_WITHIN))
    }

    /// All `instances` together are read for less than half of the time, however long the list is.
    /// One slow read counts for nothing, because a fault may have held it up.
    pub fn pause(&self, instances: usize) -> Duration {
        let of_time = 2 * self.previous.min(self.latest.unwrap_or_default());
        Duration::from_millis(instances as Ms * of_time.max((self.length / NUMBERS_PER_MS) as Ms))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lab::workload::WRITE_WITHIN;

    /// The writes that start in a minute, and the most that are pending, if each takes `latency`.
    fn play(rate: u64, latency: Ms) -> (u64, usize) {
        let (mut window, mut count, mut most, mut due) = (Window::new(rate as f64), 0, 0, 0);
        for now in 0..60_000 {
            window.pending.retain(|_, started| *started + latency > now);
            if now >= window.opens_at().max(due) {
                count += 1;
                window.begin(count, now);
                (most, due) = (most.max(window.pending.len()), now + 1000 / rate);
            }
        }
        (count, most)
    }

    #[test]
    fn writes_keep_their_rate_while_they_are_answered_and_stay_few_while_they_hang() {
        assert_eq!(play(10, 5), (600, 1));
        assert_eq!(play(10, 200), (300, 1));
        assert_eq!(play(10, WRITE_WITHIN), (120, 20));
        assert_eq!(play(500, 50), (30_000, 25));
        let (count, most) = play(1000, WRITE_WITHIN);
        assert!(count >= 120 && most <= 2 * WIDTH_MAX + 2 * HANGING_MAX, "{count}, {most}");
    }

    #[test]
    fn writes_take_turns_while_the_lab_itself_delays_them() {
        let mut window = Window::new(100.0);
        window.begin(1, 0);
        assert_eq!(window.opens_at(), 0);
        (0..10).for_each(|_| window.learn_delay(1000));
        assert_eq!(window.opens_at(), 2000 + OVERTAKE_AFTER);
        window.learn_delay(DELAY_MAX);
        assert_eq!(window.opens_at(), 0);
    }

    #[test]
    fn acknowledgement_of_a_writer_opens_the_window_that_its_silence_has_filled() {
        let mut window = Window::new(10.0);
        (1..=30).for_each(|number| window.begin(number, number));
        window.end_until(29);
        assert_eq!(window.opens_at(), 30 + OVERTAKE_AFTER);
        window.end_until(30);
        assert_eq!(window.opens_at(), 0);
    }

    #[test]
    fn reads_pause_for_longer_as_the_list_grows_but_not_after_one_slow_read() {
        let mut cost = ReadCost::default();
        let reads = [(10, 0), (10, 0), (30_000, 0), (1000, 0), (1000, 0), (10, 500_000)];
        let pauses = reads.map(|(took, length)| {
            cost.learn(took, length);
            cost.pause(3).as_millis()
        });
        assert_eq!(pauses, [0, 60, 60, 6000, 6000, 15_000]);
    }
}
