//! What the swarm found: the smallest scenario that broke a promise, before the fault in the protocol was mended. The file says
//! what happened then.

use tidings_sim::scenario::{Scenario, run};

fn keeps_all_promises(text: &str) {
    let scenario = Scenario::parse(text).expect("a scenario that was written by a program");
    let outcome = run(&scenario);
    assert_eq!(outcome.broken, None, "{}", scenario.name);
}

macro_rules! mended {
    ($($name:ident: $file:literal;)*) => {$(
        #[test]
        fn $name() {
            keeps_all_promises(include_str!(concat!("seeds/", $file, ".toml")));
        }
    )*};
}

mended! {
    newcomers_that_know_only_each_other: "newcomers-that-know-only-each-other";
    joined_before_the_state_was_fetched: "joined-before-the-state-was-fetched";
    a_long_value_on_a_narrow_path: "a-long-value-on-a-narrow-path";
    a_reset_on_a_slow_link: "a-reset-on-a-slow-link";
    an_owner_beyond_the_limit_of_a_peer: "an-owner-beyond-the-limit-of-a-peer";
    the_dead_are_not_told_of_for_ever: "the-dead-are-not-told-of-for-ever";
    refused_by_all_that_it_can_ask: "refused-by-all-that-it-can-ask";
    whose_pushes_nobody_believes: "whose-pushes-nobody-believes";
    whose_pushes_come_too_late: "whose-pushes-come-too-late";
    a_seed_that_nobody_believes: "a-seed-that-nobody-believes";
    a_look_in_time: "a-look-in-time";
    news_of_a_star_by_push: "news-of-a-star-by-push";
    a_namesake_that_nobody_believes: "a-namesake-that-nobody-believes";
    large_at_one_that_never_asks: "large-at-one-that-never-asks";
    two_of_a_name_that_meet_on_one_side: "two-of-a-name-that-meet-on-one-side";
    asked_for_as_forgotten: "asked-for-as-forgotten";
    removed_after_it_departed: "removed-after-it-departed";
    convicted_by_all_but_one: "convicted-by-all-but-one";
    live_for_one_and_forgotten_by_the_others: "live-for-one-and-forgotten-by-the-others";
    fetched_in_vain_and_back: "fetched-in-vain-and-back";
    departed_for_all_but_a_sleeper: "departed-for-all-but-a-sleeper";
    accused_by_a_few_that_hear_nobody: "accused-by-a-few-that-hear-nobody";
    a_later_life_that_is_over_too: "a-later-life-that-is-over-too";
    fetched_twice_at_once: "fetched-twice-at-once";
    the_one_that_keeps_its_name: "the-one-that-keeps-its-name";
    almost_all_leave: "almost-all-leave";
    a_case_that_grew_younger_with_each_hop: "a-case-that-grew-younger-with-each-hop";
    taken_back_after_a_sleep: "taken-back-after-a-sleep";
    met_by_old_news: "met-by-old-news";
    a_leaf_that_its_hub_seldom_turns_to: "a-leaf-that-its-hub-seldom-turns-to";
    convicted_before_its_own_attempt: "convicted-before-its-own-attempt";
    used_slots_are_news_of_topics: "used-slots-are-news-of-topics";
    a_delete_in_a_life_that_nobody_believed: "a-delete-in-a-life-that-nobody-believed";
    a_publisher_back_with_nothing: "a-publisher-back-with-nothing";
    a_publisher_back_twice: "a-publisher-back-twice";
    a_publisher_of_which_nothing_has_come: "a-publisher-of-which-nothing-has-come";
    a_publisher_that_left_unheard: "a-publisher-that-left-unheard";
    a_publisher_that_slept_while_it_left: "a-publisher-that-slept-while-it-left";
    back_and_gone_in_parts: "back-and-gone-in-parts";
    collected_again_while_the_disk_failed: "collected-again-while-the-disk-failed";
    heard_of_for_twelve_rounds: "heard-of-for-twelve-rounds";
    learned_after_it_had_asked: "learned-after-it-had-asked";
    pushes_to_many_that_are_down: "pushes-to-many-that-are-down";
    met_after_ten_intervals_alone: "met-after-ten-intervals-alone";
    publications_that_ended_on_the_way: "publications-that-ended-on-the-way";
    left_in_the_calm: "left-in-the-calm";
    published_a_year_before: "published-a-year-before";
    published_in_a_life_taken_back: "published-in-a-life-taken-back";
    a_generation_used_again: "a-generation-used-again";
    the_last_that_pushes: "the-last-that-pushes";
    a_round_and_a_new_life_in_one_call: "a-round-and-a-new-life-in-one-call";
    the_first_part_lacks_how_the_last_life_ended: "the-first-part-lacks-how-the-last-life-ended";
    refused_as_long_gone_and_running: "refused-as-long-gone-and-running";
    a_row_that_had_begun_before: "a-row-that-had-begun-before";
    left_twice_while_cut_off: "left-twice-while-cut-off";
    heard_late_of_a_new_life_that_was_over: "heard-late-of-a-new-life-that-was-over";
    asked_on_a_slow_stream_before_it_ended: "asked-on-a-slow-stream-before-it-ended";
    a_reader_whose_clock_went_back: "a-reader-whose-clock-went-back";
    left_with_a_clock_that_went_back: "left-with-a-clock-that-went-back";
    left_with_much_to_tell: "left-with-much-to-tell";
    deleted_and_collected_at_once: "deleted-and-collected-at-once";
    left_together_in_small_datagrams: "left-together-in-small-datagrams";
    a_newcomer_after_a_wave: "a-newcomer-after-a-wave";
    a_successor_that_cannot_report: "a-successor-that-cannot-report";
    witnesses_that_crashed: "witnesses-that-crashed";
    a_crash_during_a_pause: "a-crash-during-a-pause";
    three_of_a_name_in_step: "three-of-a-name-in-step";
}
