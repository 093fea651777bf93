//! The position of the menus, and their use with a pointer or the keyboard.

use serde::Deserialize;
use serde_json::json;

use super::{CLUSTER, IDLE, PLAIN, Page};

/// The longest distance of a menu from its subject, in pixels.
const DISTANCE_MAX: f64 = 10.0;

/// The area of an element in the window.
#[derive(Debug, Deserialize)]
struct Area {
    left: f64,
    top: f64,
    right: f64,
    bottom: f64,
}

impl Area {
    /// Returns the width of the gap between two areas. It is negative if they overlap.
    fn distance(&self, other: &Self) -> f64 {
        let horizontal = (self.left - other.right).max(other.left - self.right);
        let vertical = (self.top - other.bottom).max(other.top - self.bottom);
        horizontal.max(vertical)
    }

    fn fits(&self, width: u32, height: u32) -> bool {
        let is_inside = self.right <= f64::from(width) && self.bottom <= f64::from(height);
        is_inside && 0.0 <= self.left.min(self.top)
    }
}

impl Page {
    fn area(&mut self, selector: &str) -> Area {
        let script =
            format!("document.querySelector('{selector}').getBoundingClientRect().toJSON()");
        serde_json::from_value(self.browser.value(&script)).unwrap()
    }

    /// Clicks with the pointer on whichever element is in the middle of this one.
    fn point_at(&mut self, selector: &str) {
        self.click_repeatedly(selector, 1);
    }

    /// Clicks like `point_at`, and then again in the same place, as in a double click.
    pub(super) fn click_repeatedly(&mut self, selector: &str, clicks: u32) {
        let area = self.area(selector);
        let x = area.left.midpoint(area.right);
        let y = area.top.midpoint(area.bottom);

        for count in 1..=clicks {
            for kind in ["mousePressed", "mouseReleased"] {
                let event =
                    json!({ "type": kind, "x": x, "y": y, "button": "left", "clickCount": count });
                self.browser.call("Input.dispatchMouseEvent", event);
            }
            self.browser.wait_for(IDLE);
        }
    }

    fn press(&mut self, key: &str) {
        self.browser.press(key);
        self.browser.wait_for(IDLE);
    }

    fn is_menu_open(&mut self) -> bool {
        self.browser.value("document.getElementById('menu').checkVisibility()") == true
    }
}

#[test]
#[ignore = "needs Chromium"]
fn a_menu_opens_beside_its_subject_and_leaves_the_effect_visible() {
    let mut page = Page::start(PLAIN, None);
    for (width, height) in [(1440, 900), (390, 844)] {
        page.browser.size(width, height);
        page.open(CLUSTER);

        for (subject, title, effect) in [
            ("#member-1", "n1", "#member-1.down"),
            ("#member-2", "n2", "#member-2.down"),
            ("#member-4", "n4", "#member-4.down"),
            ("#link-3-4 .middle", "Link between n3 and n4", "#link-3-4.cut"),
        ] {
            page.point_at(subject);
            assert_eq!(page.text("#menu-title"), title);

            let menu = page.area("#menu");
            let distance = menu.distance(&page.area(subject));
            assert!(menu.fits(width, height), "{subject} at {width}: {menu:?}");
            assert!((0.0..DISTANCE_MAX).contains(&distance), "{subject} at {width}: {distance}");

            page.point_at("#menu-body button");
            assert!(!page.is_menu_open());
            assert!(page.area(effect).fits(width, height), "{subject} at {width}");
        }
    }
    assert_eq!(page.browser.errors(), [""; 0]);
}

#[test]
#[ignore = "needs Chromium"]
fn the_keyboard_opens_a_menu_and_returns_to_its_subject() {
    let mut page = Page::start(PLAIN, None);
    page.open(CLUSTER);

    page.with("#member-5", "it.focus()");
    page.press("Enter");
    page.press("Enter");
    assert_eq!(page.text("#member-5:focus .role"), "down");

    page.press("Tab");
    page.press("Enter");
    page.press("Enter");
    let label = page.browser.text("document.activeElement.ariaLabel");
    assert_eq!(label, "The link between n1 and n2 is cut");

    page.click("#next");
    page.with("#leave", "it.focus()");
    page.press("Enter");
    assert_eq!(page.browser.text("document.activeElement.id"), "play");
}

#[test]
#[ignore = "needs Chromium"]
fn a_laptop_shows_all_parts_at_once() {
    let mut page = Page::start(PLAIN, None);
    page.browser.size(1440, 900);

    for link in [CLUSTER, "lesson=repair"] {
        page.open(link);
        for part in ["#stage", "#controls", "#properties", "#tables", "#flights", "#steps"] {
            let area = page.area(part);
            assert!(area.fits(1440, 900), "{link}: {part} is at {area:?}");
        }
    }
}
