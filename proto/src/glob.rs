//! Glob patterns of KEYS, SCAN and PSUBSCRIBE, as Redis's `stringmatchlen` reads them.

use std::cell::Cell;

/// Steps that a [`Matcher`] may take in vain, besides some for each byte of its text: a tenth of a second.
const STEPS_MAX: usize = 32 << 20;
const STEPS_PER_BYTE: usize = 8;
/// For each pattern, whatever others have taken: enough for any ordinary name.
const STEPS_MIN: usize = 1024;

/// Whether `text` matches: `*`, `?`, `[abc]`, `[^a]`, `[a-z]` and `\` to quote. May take the product of the lengths.
pub fn matches(pattern: &[u8], text: &[u8]) -> bool {
    Search::unbounded().matches(pattern, text)
}

/// Tries any number of patterns on one text within bounded time, for threads that serve everybody. When that is used
/// up, only patterns match that need little search.
pub struct Matcher<'a> {
    text: &'a [u8],
    steps_left: usize,
    steps: usize,
}

impl<'a> Matcher<'a> {
    pub fn new(text: &'a [u8]) -> Self {
        Self { text, steps_left: STEPS_MAX + STEPS_PER_BYTE * text.len(), steps: 0 }
    }

    /// See [`matches`].
    pub fn matches(&mut self, pattern: &[u8]) -> bool {
        let granted = self.steps_left.max(STEPS_MIN);
        self.steps_left = granted;
        let (found, unread) = search(pattern, self.text, &mut self.steps_left);
        self.steps += granted - self.steps_left + pattern.len() - unread + 1;
        found
    }

    /// What all patterns have taken so far.
    pub fn steps(&self) -> usize {
        self.steps
    }
}

/// As [`Matcher`], for all the messages that a thread hands out until it takes a new one.
pub struct Allowance {
    /// Pays for a few steps for each pattern and byte, which is all that ordinary patterns need.
    linear: usize,
    /// Pays for the rest, so that a few slow patterns do not cost the ordinary ones their messages.
    slow: usize,
    taken: usize,
}

/// For one text against millions of patterns: about a second. Further ones do not match.
const TEXT_STEPS_MAX: usize = 6 * STEPS_MAX;

impl Default for Allowance {
    fn default() -> Self {
        Self { linear: STEPS_MAX, slow: STEPS_MAX, taken: 0 }
    }
}

impl Allowance {
    /// For how long a thread that serves everybody may do nothing but match: some seconds.
    pub const STEPS_AT_A_STRETCH: usize = 600_000_000;

    /// One that has counted so many steps already.
    pub fn after(taken: usize) -> Self {
        Self { taken, ..Self::default() }
    }

    /// All steps so far, also the few that each pattern gets for nothing.
    pub fn taken(&self) -> usize {
        self.taken
    }

    /// Tells which patterns match `text`. When all is used up, only those do that need little search.
    pub fn matcher(&mut self, text: &[u8]) -> impl FnMut(&[u8]) -> bool {
        let pass = STEPS_PER_BYTE * text.len();
        self.linear = self.linear.min(STEPS_MAX) + 2 * pass;
        let taken_max = self.taken + TEXT_STEPS_MAX;
        move |pattern| {
            if self.taken > taken_max {
                return false;
            }
            let linear = pass.min(self.linear);
            let granted = STEPS_MIN + linear + self.slow;
            self.taken += 1;
            // A single attempt may read all of it.
            if pattern.len() > granted {
                return false;
            }
            let mut steps_left = granted;
            let (found, unread) = search(pattern, text, &mut steps_left);
            let steps = granted - steps_left + pattern.len() - unread;
            self.taken += steps;
            let spent = steps.saturating_sub(STEPS_MIN);
            self.linear -= spent.min(linear);
            self.slow = self.slow.saturating_sub(spent.saturating_sub(linear));
            found
        }
    }
}

/// All that one command matches, within bounded time. When that is used up nothing matches any more, and the command
/// is to be answered with [`TOO_SLOW`]. What it takes does not depend on the order of the texts, so replicas agree on it.
#[derive(Debug)]
pub struct Search {
    steps: usize,
    steps_left: Cell<usize>,
}

/// The error of a command whose [`Search`] is given up.
pub const TOO_SLOW: &str = "ERR the pattern takes too long to match";

impl Search {
    /// Among the names of commands, settings or channels.
    pub fn of_names() -> Self {
        Self::within(STEPS_MAX)
    }

    /// Among keys or elements. A pattern that needs few steps for each byte gets through any number of them.
    pub fn of_data() -> Self {
        Self::within(4 * STEPS_MAX)
    }

    /// What is left of it when others have taken so many [`Search::extra_steps`].
    pub fn after(self, steps: usize) -> Self {
        Self::within(self.steps.saturating_sub(steps).max(1))
    }

    /// It is never given up.
    pub fn unbounded() -> Self {
        Self::within(usize::MAX)
    }

    fn within(steps: usize) -> Self {
        Self { steps, steps_left: Cell::new(steps) }
    }

    /// See [`matches`].
    pub fn matches(&self, pattern: &[u8], text: &[u8]) -> bool {
        if self.is_given_up() {
            return false;
        }
        let before = self.steps_left.get();
        let mut steps_left = before.saturating_add(STEPS_PER_BYTE * text.len());
        let (found, unread) = search(pattern, text, &mut steps_left);
        self.steps_left.set(steps_left.saturating_sub(pattern.len() - unread).min(before));
        found
    }

    pub fn is_given_up(&self) -> bool {
        self.steps_left.get() == 0
    }

    /// Steps so far, beyond those that the lengths of the texts account for.
    pub fn extra_steps(&self) -> usize {
        self.steps.saturating_sub(self.steps_left.get())
    }
}

/// Whether `text` matches, and how much of the pattern the last attempt did not look at. The attempts before it are
/// taken off `steps_left`; without any left there is no match.
fn search(mut pattern: &[u8], mut text: &[u8], steps_left: &mut usize) -> (bool, usize) {
    // Where to go on when a mismatch lets the last star take one more byte. Only the last star ever
    // needs to be reconsidered.
    let mut retry: Option<(&[u8], &[u8])> = None;
    loop {
        let (fits, rest) = match (pattern, text) {
            ([], []) | ([b'*'], _) => return (true, 0),
            ([b'*', rest @ ..], _) => {
                (retry, pattern) = (Some((rest, text)), rest);
                continue;
            }
            (_, []) => return (false, pattern.len()),
            (_, [byte, ..]) => match_one(pattern, *byte),
        };
        if fits {
            (pattern, text) = (rest, &text[1..]);
            continue;
        }
        let Some((after_star, [_, from @ ..])) = retry else { return (false, rest.len()) };
        *steps_left = steps_left.saturating_sub(after_star.len() - rest.len());
        if *steps_left == 0 {
            return (false, rest.len());
        }
        retry = Some((after_star, from));
        (pattern, text) = (after_star, from);
    }
}

/// Matches one byte with the first element of the pattern: whether it fits, and the rest of the pattern.
fn match_one(pattern: &[u8], byte: u8) -> (bool, &[u8]) {
    match pattern {
        [b'?', rest @ ..] => (true, rest),
        [b'[', rest @ ..] => match_class(rest, byte),
        [b'\\', quoted, rest @ ..] => (*quoted == byte, rest),
        [literal, rest @ ..] => (*literal == byte, rest),
        [] => (false, pattern),
    }
}

/// A class after its `[`. An unclosed class ends with the pattern.
fn match_class(pattern: &[u8], byte: u8) -> (bool, &[u8]) {
    let (negated, mut rest) = match pattern {
        [b'^', rest @ ..] => (true, rest),
        _ => (false, pattern),
    };
    let mut found = false;
    loop {
        match rest {
            [b'\\', quoted, after @ ..] => {
                found |= *quoted == byte;
                rest = after;
            }
            [b']', after @ ..] => {
                rest = after;
                break;
            }
            [] => break,
            [low, b'-', high, after @ ..] => {
                found |= (low.min(high)..=low.max(high)).contains(&&byte);
                rest = after;
            }
            [literal, after @ ..] => {
                found |= *literal == byte;
                rest = after;
            }
        }
    }
    (found != negated, rest)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_text_is_matched_against_only_so_many_patterns() {
        let (mut allowance, text) = (Allowance::default(), [b'a'; 1000]);
        let mut matches = allowance.matcher(&text);
        let found = (0..250_000).filter(|_| matches(&text)).count();
        assert!((150_000..250_000).contains(&found), "{found}");
        drop(matches);
        assert!(allowance.matcher(&text)(&text));
    }

    #[test]
    fn patterns_of_redis() {
        for (pattern, text, expected) in [
            ("*", "", true),
            ("", "", true),
            ("", "a", false),
            ("h?llo", "hello", true),
            ("h*llo", "heeeello", true),
            ("h[ae]llo", "hillo", false),
            ("h[^e]llo", "hallo", true),
            ("h[^e]llo", "hello", false),
            ("h[a-b]llo", "hbllo", true),
            ("h[b-a]llo", "hallo", true),
            ("h\\*llo", "h*llo", true),
            ("h\\*llo", "hello", false),
            ("*a*b*c*", "xxaxxbxxcxx", true),
            ("*a*b*c", "xxaxxbxxcxx", false),
            ("a*", "a", true),
            ("[a", "a", true),
            ("a\\", "a\\", true),
            ("foo:*:bar", "foo:1:2:bar", true),
        ] {
            assert_eq!(matches(pattern.as_bytes(), text.as_bytes()), expected, "{pattern} {text}");
        }
    }

    #[test]
    fn a_matcher_gives_a_long_search_up() {
        let text = "a".repeat(100_000) + "b";
        let mut matcher = Matcher::new(text.as_bytes());
        assert!(matcher.matches(b"*ab"));
        assert!(!matcher.matches(format!("*[{}]b", "a".repeat(1000)).as_bytes()));
        assert!(matcher.matches(b"aa*"));
    }

    #[test]
    fn messages_share_what_slow_patterns_may_take() {
        let (mut allowance, slow) = (Allowance::default(), format!("*[{}]", "b".repeat(1 << 20)));
        let matched = (0..100).filter(|_| allowance.matcher(b"aaab")(slow.as_bytes())).count();
        assert!((1..10).contains(&matched), "{matched}");
        let channel = format!("news{}:done", "a".repeat(5000));
        let mut matches = allowance.matcher(channel.as_bytes());
        assert!(!matches(format!("*[{}]x", "b".repeat(1000)).as_bytes()));
        assert!(matches(b"news*:done"));
    }

    #[test]
    fn and_what_many_patterns_take_on_long_names() {
        let (mut allowance, channel) = (Allowance::default(), "a".repeat(40_000) + "b");
        let mut matched = || {
            let mut matches = allowance.matcher(channel.as_bytes());
            (0..100).filter(|_| matches(b"*aaaaab")).count()
        };
        let counts = [(); 6].map(|()| matched());
        assert!(counts[0] == 100 && (1..5).contains(&counts[5]), "{counts:?}");
    }

    #[test]
    fn a_search_is_given_up_wherever_the_pattern_spends_its_time() {
        let class = format!("[{}]", "b".repeat(1000));
        for pattern in [format!("*{class}"), class, "*".repeat(1000)] {
            let search = Search::within(10_000);
            (0..20).for_each(|_| _ = search.matches(pattern.as_bytes(), b"name"));
            assert!(search.is_given_up() && !search.matches(b"*", b"name"), "{pattern}");
        }
        let search = Search::within(100);
        assert!((0..1000).all(|_| search.matches(b"*:[0-9]*:name", b"session:user:1234:name")));
        assert_eq!(search.extra_steps(), 0);
    }

    #[test]
    fn a_search_takes_the_same_in_any_order() {
        let (pattern, hard, easy) = (b"a*aaaaaaaaaaaaaaaaaaaab", "a".repeat(100), "b".repeat(1000));
        for steps in [100, 10_000] {
            let [first, second] = [[&hard, &easy], [&easy, &hard]].map(|texts| {
                let search = Search::within(steps);
                texts.iter().for_each(|text| _ = search.matches(pattern, text.as_bytes()));
                (search.is_given_up(), search.extra_steps())
            });
            assert!(first == second && first.0 == (steps == 100), "{first:?}, {second:?}");
        }
    }

    #[test]
    fn many_stars_do_not_explode() {
        let pattern = "a*".repeat(50) + "b";
        assert!(!matches(pattern.as_bytes(), "a".repeat(5000).as_bytes()));
    }
}
