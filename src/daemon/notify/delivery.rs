//! Delivers as much of a batch as its receiver takes.
//!
//! A refused batch is split, and a refused notification is shortened. One that is still refused is dropped as soon as a
//! later one arrives. So it blocks nothing, and a receiver that refuses everything loses nothing.

use hafen_model::text::excerpt::shorten;
use hafen_state::notifications::{Batch, Notification};

/// This leaves room for the worst problem.
const SHORT_TEXT_CHARS: usize = 500;
/// After this many refused notifications, only the newest ones are tried. That limits the requests of an attempt.
const MAX_REFUSALS: usize = 3;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Failure {
    /// The receiver may accept another message.
    Refused(String),
    Unavailable(String),
}

#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Delivery {
    /// The newest notification that has arrived.
    pub delivered_number: Option<u64>,
    /// Why the later ones have not.
    pub error: Option<String>,
}

pub(super) async fn deliver<F: Future<Output = Result<(), Failure>>>(
    batch: &Batch,
    send: impl Fn(Batch) -> F,
) -> Delivery {
    if let [_, .., newest] = batch.notifications.as_slice() {
        match send(batch.clone()).await {
            Ok(()) => return Delivery { delivered_number: Some(newest.number), error: None },
            Err(Failure::Unavailable(error)) => return Delivery { delivered_number: None, error: Some(error) },
            Err(Failure::Refused(_)) => {}
        }
    }
    let newest_urgent = batch.notifications.iter().rfind(|notification| notification.kind.is_urgent());
    let mut delivery = Delivery::default();
    let mut dropped_count = batch.dropped_count;
    let mut refusal_count = 0;
    for notification in &batch.notifications {
        if refusal_count >= MAX_REFUSALS && ![newest_urgent, batch.notifications.last()].contains(&Some(notification)) {
            dropped_count += 1;
            continue;
        }
        match send_alone(notification, dropped_count, &send).await {
            Ok(()) => {
                delivery = Delivery { delivered_number: Some(notification.number), error: None };
                dropped_count = 0;
                refusal_count = 0;
            }
            Err(Failure::Refused(error)) => {
                delivery.error = Some(error);
                dropped_count += 1;
                refusal_count += 1;
            }
            Err(Failure::Unavailable(error)) => return Delivery { error: Some(error), ..delivery },
        }
    }
    delivery
}

async fn send_alone<F: Future<Output = Result<(), Failure>>>(
    notification: &Notification,
    dropped_count: u64,
    send: &impl Fn(Batch) -> F,
) -> Result<(), Failure> {
    let short = Notification { text: shorten(&notification.text, SHORT_TEXT_CHARS), ..notification.clone() };
    match send(Batch { notifications: vec![notification.clone()], dropped_count }).await {
        Err(Failure::Refused(_)) if short != *notification => {
            send(Batch { notifications: vec![short], dropped_count }).await
        }
        result => result,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;
    use hafen_state::notifications::NotificationKind;
    use std::cell::RefCell;

    fn receive(batch: &Batch) -> Result<(), Failure> {
        let text: String = batch.notifications.iter().map(|notification| notification.text.as_str()).collect();
        if text.len() > 1_000 || text.contains("bad") {
            return Err(Failure::Refused("400".into()));
        }
        if text.contains("busy") { Err(Failure::Unavailable("429".into())) } else { Ok(()) }
    }

    /// Returns the result, and all messages that were tried.
    fn deliver_texts(texts: &[&str]) -> (Delivery, Vec<Batch>) {
        let mut batch = Batch { notifications: Vec::new(), dropped_count: 0 };
        for (number, text) in (1..).zip(texts) {
            let (kind, text) = (NotificationKind::Degraded, text.to_string());
            batch.notifications.push(Notification { number, at_ms: 0, kind, node: None, text, services: [].into() });
        }
        let messages = RefCell::new(Vec::new());
        let send = |message: Batch| {
            messages.borrow_mut().push(message.clone());
            std::future::ready(receive(&message))
        };
        (deliver(&batch, send).now_or_never().unwrap(), messages.take())
    }

    #[test]
    fn neither_size_nor_content_blocks_later_notifications() {
        let (delivery, mut messages) = deliver_texts(&[&"long ".repeat(600), "bad", "fine"]);
        assert_eq!(delivery, Delivery { delivered_number: Some(3), error: None });
        messages.retain(|message| receive(message).is_ok());
        let arrived = messages.iter().map(|message| (message.notifications[0].number, message.dropped_count));
        assert_eq!(Vec::from_iter(arrived), [(1, 0), (3, 1)]);
    }

    #[test]
    fn a_receiver_that_refuses_everything_loses_nothing_and_gets_few_requests() {
        let (delivery, messages) = deliver_texts(&["bad"; 100]);
        assert_eq!(delivery, Delivery { delivered_number: None, error: Some("400".into()) });
        assert_eq!(messages.len(), MAX_REFUSALS + 2);
    }

    #[test]
    fn a_busy_receiver_gets_the_rest_later() {
        let (delivery, _) = deliver_texts(&["fine", "bad", "busy", "fine"]);
        assert_eq!(delivery, Delivery { delivered_number: Some(1), error: Some("429".into()) });
    }
}
