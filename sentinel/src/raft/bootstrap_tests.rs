//! Three sentinels that ask each other, without a group behind them.

use super::*;
use std::assert_matches;

const NOW: Duration = Duration::from_secs(1);

fn place(standing: Standing, raft_id: u64) -> Place {
    Place { standing, raft_id: RaftId(raft_id) }
}

/// 0: there is no log.
fn entrance(own: u64, place: Place, last_index: u64) -> Entrance {
    let last_index = Some(last_index).filter(|index| *index > 0);
    let mut entrance =
        Entrance::new(NOW, SentinelId(own), (1..=3).map(SentinelId), place, last_index);
    entrance.found();
    entrance
}

fn member(sentinel: u64, you_stored: u64) -> v1::SentinelIntroduction {
    let standing = Standing::Member.into();
    v1::SentinelIntroduction { sentinel, standing, you_stored, ..Default::default() }
}

/// All ask all, until nobody has a next step.
fn meet(entrances: &mut [Entrance]) -> Vec<Option<RaftId>> {
    let mut entered = vec![None; entrances.len()];
    for _ in 0..10 {
        let said: Vec<_> = entrances.iter().map(Entrance::introduction).collect();
        for (at, entrance) in entrances.iter_mut().enumerate() {
            said.iter().for_each(|other| entrance.hear(other.clone()));
            while entered[at].is_none() {
                match entrance.next(0x7700) {
                    Next::Wait => break,
                    Next::Become(_) => {}
                    Next::Enter(raft_id) => entered[at] = Some(raft_id),
                }
            }
        }
    }
    entered
}

#[test]
fn a_group_is_founded_when_all_are_there_and_nobody_knows_of_one() {
    let mut all: Vec<Entrance> = (1..=3).map(|id| entrance(id, Place::NEW, 0)).collect();
    assert_eq!(meet(&mut all[..2]), [None, None]);
    assert!(all[0].waits_for().contains("sentinel 3"), "{}", all[0].waits_for());
    assert_eq!(meet(&mut all), [1, 2, 3].map(|id| Some(RaftId(id))));
}

#[test]
fn an_empty_folder_beside_a_member_means_a_lost_disk() {
    let mut all = [entrance(1, Place::NEW, 0), entrance(2, place(Standing::Member, 2), 40)];
    let entered = meet(&mut all);
    assert_eq!(entered, [Some(raft_id(SentinelId(1), 0x77)), Some(RaftId(2))]);
    assert_eq!(sentinel_of(entered[0].unwrap()), SentinelId(1));
}

/// It was a member: if the others have nothing either, the cluster is lost and not new.
#[test]
fn a_damaged_folder_never_founds() {
    let mut all: Vec<Entrance> = (1..=3).map(|id| entrance(id, Place::NEW, 0)).collect();
    all[2] = entrance(3, place(Standing::Member, 3), 0);
    assert_eq!(meet(&mut all), [None, None, None]);
    assert!(all[2].waits_for().contains("lost"), "{}", all[2].waits_for());
}

#[test]
fn a_founder_that_comes_late_is_no_lost_disk() {
    let mut late = entrance(3, place(Standing::Founder, 3), 0);
    late.hear(member(1, 0));
    assert_eq!(late.next(5), Next::Enter(RaftId(3)));
}

#[test]
fn a_member_needs_another_one_who_may_know_that_its_folder_is_an_old_copy() {
    let restarted = |last_index| entrance(1, place(Standing::Member, 1), last_index);
    assert_eq!(restarted(40).next(5), Next::Wait);
    let mut whole = restarted(40);
    whole.hear(member(2, 40));
    assert_eq!(whole.next(5), Next::Enter(RaftId(1)));
    let mut old = restarted(39);
    old.asked(v1::SentinelIntroduction { leader: 2, ..member(2, 0) });
    assert_eq!(old.next(5), Next::Wait, "a question is no answer");
    old.hear(member(2, 40));
    assert_eq!(old.next(5), Next::Become(Place::LOST));
    let Next::Become(anew) = old.next(0x7700) else { panic!("it can join") };
    assert_eq!(anew, place(Standing::Member, raft_id(SentinelId(1), 0x77).0));
    assert_eq!(old.next(5), Next::Enter(anew.raft_id));
}

#[test]
fn who_is_not_looked_for_at_his_address_speaks_for_nobody() {
    let place = place(Standing::Member, 1);
    let mut copy = Entrance::new(NOW, SentinelId(1), (1..=3).map(SentinelId), place, Some(40));
    copy.hear(member(2, 40));
    copy.hear(member(3, 40));
    assert_eq!(copy.next(5), Next::Wait);
    assert!(copy.waits_for().contains("another address"), "{}", copy.waits_for());
    let mut alone = Entrance::new(NOW, SentinelId(1), [SentinelId(1)], Place::NEW, None);
    assert_matches!(alone.next(5), Next::Become(_));
    assert_eq!(alone.next(5), Next::Enter(RaftId(1)));
}

/// Its log is there and empty: it has lost nothing, and keeps its id.
#[test]
fn a_member_that_ended_while_it_joined_goes_on_joining() {
    let place = place(Standing::Member, raft_id(SentinelId(1), 7).0);
    let mut joining = Entrance::new(NOW, SentinelId(1), (1..=3).map(SentinelId), place, Some(0));
    joining.found();
    joining.hear(member(2, 0));
    assert_eq!(joining.next(5), Next::Enter(place.raft_id));
}

#[test]
fn a_member_of_another_founding_is_no_company() {
    let mut own = entrance(1, place(Standing::Member, 1), 40).of_founding(1000);
    own.hear(v1::SentinelIntroduction { founded_ms: 2000, ..member(3, 99) });
    assert_eq!(own.next(5), Next::Wait, "nor does it know of an old copy");
    assert!(
        own.waits_for().contains("sentinel 3 are from different bootstraps"),
        "{}",
        own.waits_for()
    );
    own.hear(v1::SentinelIntroduction { founded_ms: 1000, ..member(2, 0) });
    assert_eq!(own.next(5), Next::Enter(RaftId(1)));
}
