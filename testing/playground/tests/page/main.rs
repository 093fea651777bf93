//! The page in Chromium.
//!
//! `cargo playground test` adds the planted bugs, and WebAssembly if the toolchain has that target.

#![cfg(test)]

mod address;
mod figure_2;
mod lessons;
mod menus;
mod refusals;
mod visibility;

use std::io::Cursor;
use std::process::Command;
use std::time::Instant;
use std::{env, fs};

use base64::prelude::{BASE64_STANDARD, Engine};
use quorate_harness::clients::browser::{Browser, Screenshots};
use quorate_harness::process::Process;
use serde_json::{Value, json};

/// The variables with the paths of the program with planted bugs, and of its WebAssembly module.
const PROGRAM: &str = "QUORATE_TEST_PLAYGROUND";
const MODULE: &str = "QUORATE_TEST_WASM";

/// The program without planted bugs.
const PLAIN: &str = env!("CARGO_BIN_EXE_quorate-playground");

/// A founded cluster of five, whose leader is n1.
const CLUSTER: &str = "seed=1&members=5&do=21000.timeout.1&at=500000";

const IDLE: &str = "document.getElementById('main').ariaBusy === 'false'";

struct Page {
    browser: Browser,
    url: String,
    _server: Process,
}

impl Page {
    /// Opens the page with reduced motion, so that each click has its whole effect at once.
    fn start(program: &str, module: Option<&str>) -> Self {
        let browser = Browser::start();
        let mut command = Command::new(program);
        command.args(["--port=0", concat!("--sources=", env!("CARGO_MANIFEST_DIR"), "/../..")]);
        let server = Process::spawn(command.args(module.map(|path| format!("--wasm={path}"))));
        let url = server.stdout.wait_for("in a browser").split(' ').nth(1).unwrap().to_owned();
        let mut page = Self { browser, url, _server: server };
        page.browser.size(1440, 900);
        page.prefer("light", "reduce");
        page.open("");
        page
    }

    /// Returns a page for each engine.
    fn all() -> impl Iterator<Item = Self> {
        let program = env::var(PROGRAM).unwrap_or(PLAIN.to_owned());
        let modules = [None].into_iter().chain(env::var(MODULE).ok().map(Some));
        modules.map(move |module| Self::start(&program, module.as_deref()))
    }

    fn prefer(&mut self, colours: &str, motion: &str) {
        let features = json!([
            { "name": "prefers-color-scheme", "value": colours },
            { "name": "prefers-reduced-motion", "value": motion },
        ]);
        self.browser.call("Emulation.setEmulatedMedia", json!({ "features": features }));
    }

    fn open(&mut self, link: &str) {
        self.browser.open("about:blank");
        self.browser.open(&format!("{}#{link}", self.url));
        self.browser.wait_for(IDLE);
    }

    /// Runs a script on an element, and waits for the result. `it` is the element.
    fn with(&mut self, selector: &str, script: &str) {
        self.browser
            .value(&format!("{{ const it = document.querySelector('{selector}'); {script} }}"));
        self.browser.wait_for(IDLE);
    }

    fn click(&mut self, selector: &str) {
        // The elements of an SVG have no method `click`.
        let click = "it.dispatchEvent(new MouseEvent('click', { cancelable: true }))";
        self.with(selector, &format!("if (!it.checkVisibility()) throw 'hidden'; {click}"));
    }

    fn text(&mut self, selector: &str) -> String {
        let texts =
            format!("[...document.querySelectorAll('{selector}')].map((it) => it.textContent)");
        self.browser.text(&format!("{texts}.join('\\n')"))
    }

    /// Clicks on an element, and then continues until a step has the expected text.
    #[track_caller]
    fn causes(&mut self, selector: &str, expected: &str) {
        let before = self.text("#steps li");
        self.click(selector);
        for _ in 0..200 {
            if self
                .text("#steps li")
                .lines()
                .any(|it| it.contains(expected) && !before.contains(it))
            {
                return;
            }
            self.click("#skip");
        }
        panic!("{selector} does not cause {expected:?}:\n{}", self.text("#steps li"));
    }

    /// Chooses an action, such as `stop.3`, in its member's menu, and continues like `causes`.
    #[track_caller]
    fn act(&mut self, action: &str, expected: &str) {
        self.click(&format!("#member-{}", action.split('.').nth(1).unwrap()));
        self.causes(&format!("#menu [data-action^=\"{action}\"]"), expected);
    }

    /// Sends a request to n3, and continues like `causes`.
    #[track_caller]
    fn ask(&mut self, request: &str, expected: &str) {
        self.click("#member-3");
        self.with("#request", &format!("it.value = '{request}'"));
        self.causes("#ask button", expected);
    }

    fn seek(&mut self, at: u64) {
        self.with("#timeline", &format!("it.value = {at}; it.dispatchEvent(new Event('input'))"));
    }

    /// Advances by one simulated second, in which a change of the membership ends.
    fn settle(&mut self) {
        let extend = "it.max = Number(it.value) + 1e6; it.value = it.max";
        self.with("#timeline", &format!("{extend}; it.dispatchEvent(new Event('input'))"));
    }

    /// Passes a request to the engine, as the page does.
    fn call(&mut self, request: &str) -> Value {
        self.browser.value(&format!("import('./engine.js').then((it) => it.call('{request}'))"))
    }

    /// Plays the open lesson to its end, and returns the violated properties.
    fn finish(&mut self, name: &str) -> String {
        for stage in 1.. {
            Screenshots::open().keep(&mut self.browser, &format!("{name}-{stage}"));
            assert_eq!(self.text("#error, #steps .refused"), "", "{name}");
            if self.text("#next") != "Next" {
                break;
            }
            assert_eq!(self.text("#properties .violated"), "", "{name}");
            self.click("#next");
        }
        self.text("#properties .violated")
    }

    /// Returns the names of the lessons that break no rule.
    fn lessons(&mut self) -> Vec<String> {
        let contents = self.call("contents");
        let lessons = contents.as_array().unwrap().iter().filter(|it| it["violates"].is_null());
        lessons.map(|it| it["name"].as_str().unwrap().to_owned()).collect()
    }

    /// Returns the name of each broken rule, with the property that it violates.
    fn broken_rules(&mut self) -> Vec<[String; 2]> {
        let contents = self.call("contents");
        let rules = contents.as_array().unwrap().iter().filter(|it| !it["violates"].is_null());
        rules.map(|it| ["name", "violates"].map(|key| it[key].as_str().unwrap().into())).collect()
    }

    fn finish_safely(&mut self, name: &str) {
        assert_eq!(self.finish(&format!("{name}-safe")), "", "{name}");
        assert_eq!(self.text("#steps .warning"), "", "{name}");
    }
}

#[test]
#[ignore = "needs Chromium"]
fn each_lesson_plays_to_its_end() {
    for mut page in Page::all() {
        for name in page.lessons() {
            page.click("#open-lessons");
            page.click(&format!("#lesson-{name}"));
            page.finish_safely(&name);
        }
        assert_eq!(page.browser.errors(), [""; 0]);
    }
}

#[test]
#[ignore = "needs Chromium"]
fn without_planted_bugs_a_broken_rule_names_the_command() {
    let mut page = Page::start(PLAIN, None);
    for [name, _] in page.broken_rules() {
        page.click("#open-rules");
        page.click(&format!("#lesson-{name}"));
        assert!(page.text("#error").contains("cargo playground"));
    }
    assert_eq!(page.browser.errors(), [""; 0]);
}

#[test]
#[ignore = "needs Chromium and planted bugs"]
fn each_broken_rule_plays_to_its_end() {
    env::var(PROGRAM).expect("this test needs planted bugs; run 'cargo playground test'");

    for mut page in Page::all() {
        for [name, property] in page.broken_rules() {
            page.click("#open-rules");
            page.click(&format!("#lesson-{name}"));
            assert_eq!(page.finish(&name), format!("✗ {property} is violated"));
            if name == "old-term-commit" {
                assert_eq!(page.text("#logs .differs").matches("x=1").count(), 4);
            }

            page.click("#show-patch");
            assert_ne!(page.text("pre .removed"), "");
            page.click("#close");

            page.click("#toggle-rule");
            page.finish_safely(&name);
        }
        assert_eq!(page.browser.errors(), [""; 0]);
    }
}

#[test]
#[ignore = "needs Chromium"]
fn each_control_of_a_member_has_its_effect() {
    for mut page in Page::all() {
        page.click("#open-words");
        assert!(page.text("dialog dt").contains("Pre-candidate"));
        page.click("#open-new");
        page.click("#new-7");
        assert_eq!(page.text(".member .name").lines().count(), 7);
        page.click("#open-lessons");
        page.click("#lesson-replication");
        for (button, stage) in [("#next", "2 of"), ("#again", "2 of"), ("#back", "1 of")] {
            page.click(button);
            assert!(page.text("#lesson-position").starts_with(stage));
        }
        page.click("#leave");
        page.ask("create q", "n3 answers “create q”");
        page.ask("send q hi", "n3 forwards");
        page.ask("take q", "receives the answer to “take q”");
        page.ask("get x", "receives the answer to “get x”");
        assert!(page.text("#requests li").contains("take q → hi\nClient: get x → 1"));
        for (verb, effect) in [
            ("timeout", "n3 asks for pre-votes"),
            ("snapshot", "n3 has saved its state"),
            ("pause", "n3 freezes"),
            ("resume", "n3 resumes"),
            ("power", "n3 loses power"),
            ("start", "n3 starts as a follower"),
            ("wipe", "n3 loses its disk"),
            ("start", "appends a joint membership"),
            ("stop", "n3 syncs its disk and stops"),
        ] {
            page.act(&format!("{verb}.3"), effect);
        }
        page.ask("del x", "n3 never receives “del x”");
        page.act("retry.1", "n1 answers “del x”");
        assert_eq!(page.browser.errors(), [""; 0]);
    }
}

#[test]
#[ignore = "needs Chromium"]
fn each_control_of_the_cluster_has_its_effect() {
    for mut page in Page::all() {
        network_and_membership(&mut page);
        time_and_links(&mut page);
        assert_eq!(page.browser.errors(), [""; 0]);
    }
}

fn network_and_membership(page: &mut Page) {
    page.open("lesson=replication");
    for (verb, effect) in [("delay", "is delayed"), ("drop", "is lost")] {
        page.click("#link-1-2");
        page.causes(&format!("[data-action^={verb}]"), effect);
    }

    page.causes("#add", "n4 appends entry 4");
    page.settle();
    page.act("promote.4", "in which the voters are n1 n2 n3 n4");
    page.settle();
    page.act("remove.4", "in which the voters are n1 n2 n3.");

    page.act("isolate.1", "n1 steps down");
    page.act("reconnect.1", "n1 has all its links again");
    page.click("#link-1-2");
    page.causes("[data-action=\"cut.1.2\"]", "The link from n1 to n2 loses");
    assert_eq!(page.browser.value("document.querySelectorAll('.one-way').length"), 1);
    page.causes("#heal", "All links work");

    for control in ["#partition", "#side-1", "#side-2"] {
        page.click(control);
    }
    page.causes("#split", "separates n1 n2");
    page.causes("#random", "The client sends");
}

fn time_and_links(page: &mut Page) {
    let before = [page.text("#clock"), page.text("#hash")];
    page.click("#share");
    let link = page.browser.text("document.getElementById('link').value.split('#')[1]");
    page.click("#close");
    page.click("#step");
    assert_ne!(page.text("#clock, #hash"), before.join("\n"));
    page.seek(0);
    assert_eq!(page.text("#clock"), "0.000 s");
    page.with("#speed", "it.value = '10'");
    page.browser.value("document.getElementById('play').click()");
    page.browser.wait_for("2 < parseFloat(document.getElementById('clock').textContent)");
    page.click("#play");
    page.click("#steps button");
    assert!(page.text("pre").contains("fn "));
    page.open(&link);
    assert_eq!([page.text("#clock"), page.text("#hash")], before);
    page.click("#member-1");
    page.with("#request", "it.value = 'put <b> ~&'");
    page.click("#ask button");
    assert!(page.text("#error").contains("put KEY VALUE"));
}

#[test]
#[ignore = "needs Chromium"]
fn a_damaged_link_has_a_message_and_a_phone_has_the_whole_page() {
    for mut page in Page::all() {
        for link in [
            "seed=1&members=3&do=5.sto",
            "seed=x&at=1",
            "lesson=none",
            "%",
            "seed=1&members=3&break=x&at=0",
        ] {
            page.open(link);
            assert!(page.text("#error").ends_with("new cluster instead."), "{link}");
            assert_eq!(page.text(".member .name"), "n1\nn2\nn3\nn4\nn5");
        }
        page.open("seed=1&profile=lease-drift&seconds=5&at=violation");
        assert_eq!(page.text("#error, #lesson-title"), "\nSeed 1 of the simulator");
        Screenshots::open().keep(&mut page.browser, "seed");
        page.browser.size(390, 800);
        page.prefer("dark", "reduce");
        page.open("seed=3&members=7&do=0.random.on&at=20000000");
        assert_eq!(page.browser.value("document.documentElement.scrollWidth"), 390);
        Screenshots::open().keep(&mut page.browser, "phone");
        assert_eq!(page.browser.errors(), [""; 0]);
    }
}

#[test]
#[ignore = "needs Chromium, planted bugs and WebAssembly"]
fn webassembly_is_small_and_has_the_native_traces() {
    let module = env::var(MODULE)
        .expect("this test needs the target wasm32-unknown-unknown; run 'cargo playground test'");
    let mut pages = Vec::from_iter(Page::all());
    let [native, wasm] = &mut pages[..] else { panic!("there are two engines") };
    let bugs = Vec::from_iter(quorate_playground::broken_rules());
    let mut compared = 0;
    for seed in 0..110 {
        let bug = bugs.get(seed % 20).map(|name| format!("&break={name}")).unwrap_or_default();
        let members = 1 + seed % 7;
        let request = match seed % 10 {
            9 => format!("view seed={seed}&profile=standard&seconds=4&at=4000000"),
            _ => format!("view seed={seed}&members={members}{bug}&do=0.random.on&at=30000000"),
        };
        let [one, other] = [&mut *native, &mut *wasm].map(|page| page.call(&request));
        if other["error"].as_str().is_some_and(|it| it.contains("has watchers")) {
            continue;
        }
        compared += 1;
        assert!(one["hash"].is_string() || one["panic"].is_object(), "{request}: {one}");
        assert_eq!([&one["hash"], &one["panic"]], [&other["hash"], &other["panic"]], "{request}");
    }
    assert!(100 <= compared, "{compared}");
    for (name, page) in [("native", native), ("WebAssembly", wasm)] {
        let began = Instant::now();
        let view = page.call("view seed=1&members=7&do=0.random.on&at=600000000");
        assert_eq!(view["now"], 600_000_000);
        println!(
            "{name}: ten minutes replay {:.0} times as fast",
            600.0 / began.elapsed().as_secs_f64()
        );
    }
    let site = std::path::Path::new(&module).parent().unwrap();
    let files = fs::read_dir(site).unwrap().map(|entry| entry.unwrap().path());
    let bytes = Command::new("gzip").arg("--stdout").args(files).output().unwrap().stdout.len();
    println!("the static page has {bytes} compressed bytes");
    assert!((100_000..=2_000_000).contains(&bytes));
}

#[test]
#[ignore = "needs Chromium"]
fn the_animation_follows_the_death_of_a_leader() {
    let mut page = Page::start(PLAIN, None);
    page.prefer("light", "no-preference");
    page.open("lesson=crash");
    assert_eq!(page.text("#requests b"), "OK", "the first stage has played");
    let Some(folder) = Screenshots::open().folder() else { return };
    let lesson = page.call("lesson crash");
    let [start, end] =
        [&lesson["start"], &lesson["stages"][3]["end"]].map(|it| it.as_u64().unwrap());
    let clip = json!({ "x": 0, "y": 44, "width": 1440, "height": 850, "scale": 0.7 });
    let frames = (start..end).step_by(16_000).chain([end]).map(|at| {
        page.seek(at);
        let shot = page.browser.call("Page.captureScreenshot", json!({ "clip": clip }));
        BASE64_STANDARD.decode(shot["data"].as_str().unwrap()).unwrap()
    });
    fs::write(folder.join("playground.png"), animation(&Vec::from_iter(frames))).unwrap();
}

/// Joins PNG files to an animated one. A frame has only the pixels that have changed.
fn animation(frames: &[Vec<u8>]) -> Vec<u8> {
    let decoder = |frame| png::Decoder::new(Cursor::new(frame)).read_info().unwrap();
    let ((width, height), mut file) = (decoder(&frames[0]).info().size(), Vec::new());
    let mut encoder = png::Encoder::new(&mut file, width, height);
    encoder.set_color(png::ColorType::Rgba);
    encoder.set_compression(png::Compression::High);
    encoder.set_filter(png::Filter::NoFilter);
    encoder.set_animated(u32::try_from(frames.len()).unwrap(), 0).unwrap();
    encoder.set_blend_op(png::BlendOp::Over).unwrap();
    let (mut writer, mut previous) = (encoder.write_header().unwrap(), Vec::new());
    for (left, frame) in (0..frames.len()).rev().zip(frames) {
        let mut reader = decoder(frame);
        let mut bytes = vec![0; reader.output_buffer_size().unwrap()];
        let samples = reader.next_frame(&mut bytes).unwrap().color_type.samples();
        // Fewer shades compress better.
        let pixels =
            Vec::from_iter(bytes.chunks(samples).map(|it| [it[0] | 7, it[1] | 7, it[2] | 7, 255]));
        let changed = |(at, pixel): (usize, &[u8; 4])| {
            if previous.get(at) == Some(pixel) { [0; 4] } else { *pixel }
        };
        writer.set_frame_delay(if left == 0 { 30 } else { 2 }, 10).unwrap();
        writer
            .write_image_data(&Vec::from_iter(pixels.iter().enumerate().flat_map(changed)))
            .unwrap();
        previous = pixels;
    }
    writer.finish().unwrap();
    file
}
