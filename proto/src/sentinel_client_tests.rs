use super::*;

fn not_leader(hint: &str) -> Status {
    let mut status = Status::failed_precondition("not the leader");
    status.metadata_mut().insert(LEADER_HINT, hint.parse().unwrap());
    status
}

#[test]
fn hints_are_followed_but_not_to_the_same_address() {
    let follow = judge::<()>("a:1", Ok(Err(not_leader("b:2"))));
    assert!(matches!(follow, Err(Verdict::Follow(to)) if to == "b:2"));
    assert!(matches!(judge::<()>("a:1", Ok(Err(not_leader("a:1")))), Err(Verdict::Next(_))));
    assert!(matches!(judge::<()>("a:1", Ok(Err(not_leader("")))), Err(Verdict::Next(_))));
}

#[test]
fn a_connection_that_leads_to_another_sentinel_is_found_out() {
    let is_found = |status| leads_elsewhere::<()>("a:1", &Ok(Err(status)));
    assert!(is_found(not_leader("a:1")) && is_found(Status::unauthenticated("")));
    let unknown = || Status::unimplemented("");
    let refusals = [unknown(), Status::permission_denied(""), Status::resource_exhausted("")];
    assert_eq!(refusals.map(is_found), [true; 3]);
    assert!(matches!(judge::<()>("a:1", Ok(Err(unknown()))), Err(Verdict::Foreign(_))));
    assert!(!is_found(not_leader("b:2")) && !is_found(not_leader("")));
}

#[test]
fn a_refusal_is_final_and_an_absence_is_not() {
    let refused = Status::permission_denied("only an operator may");
    assert!(matches!(judge::<()>("a:1", Ok(Err(refused))), Err(Verdict::Final(_))));
    let absent = Status::unavailable("connection refused");
    assert!(matches!(judge::<()>("a:1", Ok(Err(absent))), Err(Verdict::Next(_))));
    let mut garbled = Status::internal("h2 protocol error");
    garbled.set_source(Arc::new(std::io::Error::other("frame with invalid size")));
    assert!(matches!(judge::<()>("a:1", Ok(Err(garbled))), Err(Verdict::Next(_))));
}

#[tokio::test]
async fn a_call_goes_on_behind_the_addresses_that_the_last_one_has_tried_in_vain() {
    let client = SentinelClient::new("", "", ["a:1", "b:1", "c:1"]);
    let silence = |_, ()| std::future::pending::<Result<tonic::Response<()>, Status>>();
    for next in ["b:1", "c:1", "a:1"] {
        assert!(client.call(Duration::ZERO, Duration::ZERO, (), silence).await.is_err());
        assert_eq!(client.order()[0], next);
    }
}

#[tokio::test]
async fn nobody_there_is_an_error_that_names_the_addresses() {
    // Port 1 of the loopback refuses.
    let client = SentinelClient::new(vec![0; 16], vec![0; 32], ["127.0.0.1:1"]);
    let request = v1::StatusRequest::default();
    let short = Duration::from_millis(100);
    let error = client
        .call(short, short, request, |mut stub, r| async move { stub.status(r).await })
        .await
        .unwrap_err();
    assert!(error.to_string().contains("127.0.0.1:1"), "{error}");
}

#[tokio::test]
async fn a_sentinel_of_another_cluster_does_not_speak_for_ours() {
    let hear = async |answers: &[Code]| {
        let client = SentinelClient::new(vec![0; 16], vec![0; 32], ["a:1", "b:1", "c:1"]);
        let answers = Mutex::new(answers.iter());
        let answer = |_, ()| {
            std::future::ready(match answers.lock().unwrap().next().unwrap() {
                Code::Ok => Ok(tonic::Response::new(())),
                code => Err(Status::new(*code, "no")),
            })
        };
        client.change((), answer).await
    };
    let (foreign, away) = (Code::Unauthenticated, Code::Unavailable);
    assert!(hear(&[foreign, away, away, foreign, Code::Ok]).await.is_ok());
    assert!(matches!(hear(&[foreign, away, foreign]).await, Err(ClientError::Refused(_))));
}

/// As a machine that lost power: the connection stands, nobody answers.
#[tokio::test]
async fn a_connection_that_does_not_answer_is_not_used_again() {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let addr = listener.local_addr().unwrap().to_string();
    let client = SentinelClient::new(vec![0; 16], vec![0; 32], [addr]);
    let short = Duration::from_millis(100);
    const LIMIT: Duration = Duration::from_secs(10);
    let mut silent = Vec::new();
    for _ in 0..2 {
        let request = v1::StatusRequest::default();
        let ask = |mut stub: Stub, r| async move { stub.status(r).await };
        let call = client.call(short, short, request, ask);
        let (result, accepted) = tokio::join!(call, timeout(LIMIT, listener.accept()));
        assert!(result.is_err());
        silent.push(accepted.expect("a new connection").unwrap());
    }
}

#[tokio::test]
async fn a_watch_without_sentinels_keeps_what_is_known() {
    let client = SentinelClient::new(vec![0; 16], vec![0; 32], ["127.0.0.1:1"]);
    let known = v1::Topology { version: 7, ..Default::default() };
    let receiver = client.watch_topology(Some(known));
    assert_eq!(receiver.borrow().version, 7);
}
