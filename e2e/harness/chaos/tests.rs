//! Tests of the pure parts: the texts of cases, and what the model expects.

use super::case::{Case, Setup, Shape};
use super::event::{Event, Service};
use super::model::{Expectation, Locations, Model};
use hafen_sim::rng::Rng;
use std::collections::BTreeSet;

/// `web` and the database are on n1, and the other services on n2.
fn locations(model: &Model) -> Locations {
    let node_of = |service: &Service| usize::from(!matches!(service, Service::Web | Service::Orders));
    model.definitions.keys().map(|service| (*service, node_of(service))).collect()
}

fn apply(model: &mut Model, event: Event) {
    let locations = locations(model);
    if let Event::Commit(edit) = event {
        model.deploy(model.definitions_after(edit));
    }
    model.apply(event, &locations);
}

fn excused_services(text: &str) -> Vec<&'static str> {
    let case: Case = text.parse().unwrap();
    let mut model = Model::new(case.setup.clone());
    for event in case.events {
        apply(&mut model, event);
    }
    let services = case.setup.services().into_iter();
    services.filter(|service| model.expectation(*service) == Expectation::Excused).map(Service::name).collect()
}

#[test]
fn only_what_may_run_on_a_lost_node_is_excused() {
    assert_eq!(excused_services("three nodes with PostgreSQL; n1 dies"), [""; 0]);
    assert_eq!(excused_services("three nodes with PostgreSQL; n1 dies with its devices"), ["web", "mail", "orders"]);
    assert_eq!(excused_services("three nodes; n2 dies with its devices"), ["mail", "dir"]);
    assert_eq!(excused_services("three nodes; n2 dies with its devices; confirm n2"), [""; 0]);
    assert_eq!(excused_services("watchdogs; n2 dies with its devices"), [""; 0]);
    assert_eq!(excused_services("three nodes; n3 dies with its devices; change web; add wiki"), ["wiki"]);
    assert_eq!(excused_services("three nodes with PostgreSQL; drain n2; n1 dies; undrain n2"), ["orders"]);
}

fn kind_of(event: Event) -> String {
    let has_inner_kind = matches!(event, Event::Commit(_) | Event::Command(_) | Event::Fault(_));
    format!("{event:?}").split(['(', ')']).nth(usize::from(has_inner_kind)).unwrap().to_owned()
}

#[test]
fn random_episodes_have_every_kind_of_event_and_their_text_repeats_them() {
    let mut kinds = BTreeSet::new();
    for (seed, shape) in Shape::ALL.into_iter().enumerate() {
        let mut rng = Rng::new(seed as u64);
        let mut case = Case { setup: Setup::random(shape, &mut rng), events: Vec::new() };
        let mut model = Model::new(case.setup.clone());
        for _ in 0..300 {
            let event = Event::random(&mut rng, |event| model.is_possible(event, &locations(&model)));
            apply(&mut model, event);
            case.events.push(event);
            kinds.insert(kind_of(event));
        }
        assert_eq!(case.to_string().parse(), Ok(case));
    }
    assert_eq!(kinds, super::event::kinds(0).iter().map(|(_, events)| kind_of(events[0])).collect());
}
