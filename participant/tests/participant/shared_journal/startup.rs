//! The options and the resource manager have to agree on where the journal is.

use unanimo_participant::{Participant, StartError};

use super::Journal;
use crate::support::World;

#[tokio::test]
async fn a_start_needs_either_a_folder_or_a_shared_journal() {
    let (world, folder) = (World::new(), tempfile::tempdir().unwrap());
    let mut options = world.options();
    options.data = Some(folder.path().to_owned());
    let both = Participant::start(options.clone(), Journal::new()).await.err();
    assert!(matches!(both, Some(StartError::TwoJournals)), "{both:?}");
    assert_eq!(folder.path().read_dir().unwrap().count(), 0);
    let injected = Participant::start_with(options.clone(), world.parts(), Journal::new())
        .await
        .err();
    assert!(matches!(injected, Some(StartError::TwoJournals)), "{injected:?}");
    options.data = None;
    let neither = Participant::start(options, world.recorder.clone()).await.err();
    assert!(matches!(neither, Some(StartError::NoJournal)), "{neither:?}");
}

#[tokio::test]
async fn an_empty_path_names_no_folder_and_selects_no_shared_journal() {
    let world = World::new();
    let mut options = world.options();
    options.data = Some("".into());
    let with_folder = Participant::start(options.clone(), world.recorder.clone()).await;
    for started in [with_folder, Participant::start(options, Journal::new()).await] {
        let error = started.err().unwrap().to_string();
        assert!(error.contains("its path is empty"), "{error}");
    }
}
