//! Tests when the daemon must resume invalidating the cached status.

use super::FakeBackend;
use crate::transport::cache::{ApiCache, present};
use futures_util::FutureExt;
use hafen_operator::testing::db_on_n1;
use hafen_state::Membership;
use std::pin::pin;
use std::sync::Arc;

#[tokio::test]
async fn a_cached_status_ends_the_pause_of_invalidations() {
    let backend: Arc<dyn crate::Backend> = Arc::new(FakeBackend::new(db_on_n1(Membership::Online)));
    let mut pause = pin!(backend.cache().invalidate_and_wait_for_use());
    assert_eq!(pause.as_mut().now_or_never(), None);
    let first_status = present(&backend).await.unwrap();
    assert_eq!(pause.now_or_never(), Some(()));
    assert!(Arc::ptr_eq(&first_status, &present(&backend).await.unwrap()));

    assert_eq!(backend.cache().invalidate_and_wait_for_use().now_or_never(), None);
    assert!(!Arc::ptr_eq(&first_status, &present(&backend).await.unwrap()));
}

#[test]
fn a_subscriber_of_a_sibling_is_not_missed_before_the_pause() {
    let cache = ApiCache::default();
    let _subscriber = cache.sibling().subscribe();
    assert_eq!(cache.invalidate_and_wait_for_use().now_or_never(), Some(()));
}
