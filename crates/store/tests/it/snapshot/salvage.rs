//! Stores that are built from the intact pages of a snapshot, and from value files.

use quorate_codec::{PAGE_BYTES, Page};
use quorate_store::{Gap, Remains, Store};

use super::{bytes, everything, inline_store};
use crate::fixture::{Fixture, keys};

/// The keys that [`paged`] sets, at revisions 2, 3 and so on.
const PUTS: [&str; 5] = ["a", "b", "b", "c", "d"];

/// The revision of an empty store.
const EMPTY_REVISION: i64 = 1;

/// Returns a store whose snapshot has one page for each of the [`PUTS`].
fn paged() -> Fixture {
    let mut fixture = Fixture::of(inline_store());
    for key in PUTS {
        fixture.put(key, &"v".repeat(PAGE_BYTES));
    }
    fixture
}

/// Returns the pages of the delta after the revision `stored`.
fn pages_after(store: &Store, stored: i64) -> Vec<Page> {
    let mut pages = store.snapshot().pages_after(stored);
    std::iter::from_fn(|| pages.next_page().unwrap()).collect()
}

fn remains_of(pages: &[Page]) -> Remains {
    let mut remains = Remains::new(&Store::new());
    for page in pages {
        remains.add_last_page(page).unwrap();
    }
    remains
}

#[test]
fn intact_pages_restore_the_whole_history() {
    // After the compaction, a later page begins in the middle of the history of `b`.
    const SECOND_PUT_OF_B: i64 = 4;
    let mut compacted = paged();
    compacted.compact(SECOND_PUT_OF_B).unwrap();

    for original in [paged(), compacted] {
        let remains = remains_of(&pages_after(&original.store, 0));

        let mut store = inline_store();
        let salvaged = remains.finish(&store).unwrap();
        store.replace(salvaged.loaded);

        assert_eq!(salvaged.gaps, []);
        assert!(bytes(&store) == bytes(&original.store));
    }
}

#[test]
fn a_lost_page_leaves_a_gap_with_only_the_keys_that_it_may_have_had() {
    let original = paged();
    let through = Some(original.reader.revision());

    // If the lost page began with a new key, the gap starts right after the previous key. Page 2
    // only continues the history of `b`.
    for (lost_page, key, range_end, remaining_keys) in [
        (1, "a\0", "b\0", &["a", "b", "c", "d"][..]),
        (2, "b", "b\0", &["a", "b", "c", "d"]),
        (3, "b\0", "c\0", &["a", "b", "d"]),
    ] {
        let mut pages = pages_after(&original.store, 0);
        pages.remove(lost_page);

        let mut copy = Fixture::of(inline_store());
        let salvaged = remains_of(&pages).finish(&copy.store).unwrap();
        copy.store.replace(salvaged.loaded);

        let range_end = Some(range_end.into());
        let gap = Gap { key: key.into(), range_end, after: EMPTY_REVISION, through };
        assert_eq!(salvaged.gaps, [gap], "page {lost_page}");
        assert_eq!(keys(&copy.range(everything(0))), remaining_keys, "page {lost_page}");
    }
}

#[test]
fn a_value_file_restores_the_large_values_of_a_lost_delta() {
    let large = "v".repeat(PAGE_BYTES);
    let original = Fixture::with(&[("large", &large), ("small", "v")]);

    // Only the empty delta after the last revision is intact.
    let mut remains = remains_of(&pages_after(&original.store, original.reader.revision()));
    for file in original.store.snapshot().value_files(0) {
        remains.add_value_file(original.store.spool().write(file).unwrap());
    }

    let mut copy = Fixture::new();
    let salvaged = remains.finish(&copy.store).unwrap();
    copy.store.replace(salvaged.loaded);

    assert_eq!(salvaged.rebuilt_keys, 1);
    assert_eq!(keys(&copy.range(everything(0))), ["large"]);
    assert!(copy.get("large") == original.get("large"));
}

#[test]
fn a_gap_contains_only_the_changes_of_its_keys_at_its_revisions() {
    const AFTER: i64 = 5;
    const THROUGH: i64 = 9;
    let range_end = Some("d".into());
    let gap = Gap { key: "b".into(), range_end, after: AFTER, through: Some(THROUGH) };

    for (key, revision, is_lost) in [
        ("a", THROUGH, false),
        ("b", THROUGH, true),
        ("d", THROUGH, false),
        ("c", AFTER, false),
        ("c", AFTER + 1, true),
        ("c", THROUGH + 1, false),
    ] {
        assert_eq!(gap.contains(key.as_bytes(), revision), is_lost, "{key} at {revision}");
    }
}

#[test]
fn the_bounds_of_gaps_count_towards_the_limit_of_a_load() {
    // Only every second delta survives. The long key then bounds a gap between each two of them.
    let mut fixture = Fixture::of(inline_store());
    fixture.put(&"k".repeat(PAGE_BYTES), "");
    let mut pages = pages_after(&fixture.store, 0);
    pages.truncate(1);
    for stored in (3..200).step_by(2) {
        fixture.put("a", "");
        fixture.put("a", "");
        pages.extend(pages_after(&fixture.store, stored));
    }

    let store = Store::new().with_load_limit(1 << 20);
    let mut remains = Remains::new(&store);
    for page in &pages {
        remains.add_delta_page(page).unwrap();
    }

    assert_eq!(remains.finish(&store).unwrap_err().kind(), std::io::ErrorKind::OutOfMemory);
}
