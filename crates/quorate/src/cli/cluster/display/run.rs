//! The event loop, which redraws the screen after each sample and key press.
//!
//! The loop reads one queue with two producers: a thread that blocks on terminal input, and a task
//! that polls the members. The terminal is restored on every exit path, including a panic, which
//! ratatui's hook handles.

use std::io::{self, IsTerminal};
use std::ops::ControlFlow::{self, Break, Continue};
use std::thread;
use std::time::{Duration, Instant};

use quorate_client::{Client, Endpoint, Error};
use quorate_server::report::ClusterStatus;
use ratatui::crossterm::event::{self, Event, KeyCode, KeyEvent, KeyEventKind, KeyModifiers};
use tokio::sync::mpsc::{Receiver, Sender, channel};

use super::model::{Direction, Model, PollResult, Sample};
use super::view;
use crate::cli::failure::Failure;
use crate::cli::survey::{FetchError, fetch};
use crate::supervisor::ShutdownSignals;

/// The capacity of the input queue.
const QUEUE_LENGTH: usize = 16;

/// An input of the event loop.
enum Input {
    Poll(PollResult),
    /// A key press, a resize, or the failure to read from the terminal.
    Terminal(io::Result<Event>),
}

/// Shows the display until the user quits or a signal arrives.
pub(in crate::cli) async fn run(client: Client, interval: Duration) -> Result<(), Failure> {
    if !io::stdout().is_terminal() {
        let text = "--watch draws a live display and needs a terminal; omit it to print once";
        return Err(Failure::new(text));
    }

    // Catch signals first, so that the terminal is always restored.
    let mut signals = ShutdownSignals::catch().map_err(terminal_failure)?;

    let mut terminal = match ratatui::try_init() {
        Ok(terminal) => terminal,
        Err(error) => {
            // An earlier step of the initialization may already have enabled raw mode.
            ratatui::restore();
            return Err(terminal_failure(error));
        }
    };

    let started_at = Instant::now();
    let (sender, inputs) = channel(QUEUE_LENGTH);
    let key_sender = sender.clone();
    thread::spawn(move || send_keys(&key_sender));

    let outcome = tokio::select! {
        outcome = show(&mut terminal, inputs, started_at) => outcome.map_err(terminal_failure),
        outcome = send_samples(client, interval, sender) => outcome.map_err(Failure::from),
        _ = signals.next() => Ok(()),
    };

    ratatui::restore();
    outcome
}

fn terminal_failure(error: io::Error) -> Failure {
    Failure::new(format!("cannot use the terminal: {error}"))
}

/// Draws the screen and applies the next input, until the user quits.
async fn show(
    terminal: &mut ratatui::DefaultTerminal,
    mut inputs: Receiver<Input>,
    started_at: Instant,
) -> io::Result<()> {
    let mut model = Model::default();

    loop {
        terminal.draw(|frame| view::draw(frame, &model, started_at.elapsed()))?;

        match inputs.recv().await {
            Some(Input::Poll(result)) => model.record(started_at.elapsed(), result),
            // Only presses and repeats trigger an action.
            Some(Input::Terminal(Ok(Event::Key(key)))) if key.kind != KeyEventKind::Release => {
                let flow = on_key(&mut model, key);
                if flow.is_break() {
                    return Ok(());
                }
            }
            // Other events, such as a resize, only need the redraw.
            Some(Input::Terminal(Ok(_))) => {}
            Some(Input::Terminal(Err(error))) => return Err(error),
            None => return Ok(()),
        }
    }
}

/// Applies a key to the model. `Break` ends the event loop.
#[expect(clippy::wildcard_enum_match_arm, reason = "most keys have no binding")]
fn on_key(model: &mut Model, key: KeyEvent) -> ControlFlow<()> {
    match key.code {
        KeyCode::Char('q') | KeyCode::Esc => return Break(()),
        // In raw mode, Ctrl-C arrives as a key and not as a signal.
        KeyCode::Char('c') if key.modifiers.contains(KeyModifiers::CONTROL) => return Break(()),
        KeyCode::Down | KeyCode::Right | KeyCode::Tab | KeyCode::Char('j') => {
            model.select(Direction::Down);
        }
        KeyCode::Up | KeyCode::Left | KeyCode::BackTab | KeyCode::Char('k') => {
            model.select(Direction::Up);
        }
        KeyCode::Enter => model.is_zoomed = !model.is_zoomed,
        KeyCode::Char('p' | ' ') => model.is_paused = !model.is_paused,
        _ => {}
    }

    Continue(())
}

/// Forwards terminal events until the receiver is dropped. The blocking read cannot be interrupted,
/// so the thread may live until the process exits.
fn send_keys(to: &Sender<Input>) {
    loop {
        let event = event::read();
        let has_failed = event.is_err();

        // An error is forwarded too, so that the event loop reports it.
        let sent = to.blocking_send(Input::Terminal(event));
        if sent.is_err() || has_failed {
            return;
        }
    }
}

/// Polls the cluster until the receiver is dropped, or a member denies the access.
async fn send_samples(client: Client, interval: Duration, to: Sender<Input>) -> Result<(), Error> {
    let mut poller = Poller::new(client.endpoints().map(Endpoint::url).collect());

    // A slow poll must not be followed by a burst of further ones.
    let mut ticks = tokio::time::interval(interval);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);

    loop {
        ticks.tick().await;
        let result = poller.poll(&client).await?;
        if to.send(Input::Poll(result)).await.is_err() {
            return Ok(());
        }
    }
}

/// A poller that fails over, first to the configured endpoints and then to the members of the
/// latest sample.
struct Poller {
    configured: Vec<String>,
    discovered: Vec<String>,
    /// The URL that responded last.
    current: String,
}

impl Poller {
    fn new(configured: Vec<String>) -> Self {
        let current = configured.first().cloned().unwrap_or_default();
        Self { configured, discovered: Vec::new(), current }
    }

    /// Tries each URL until one responds. The outer error is a denied access, which ends the
    /// display. All other errors are only shown, and are part of the [`PollResult`].
    async fn poll(&mut self, client: &Client) -> Result<PollResult, Error> {
        let mut causes = Vec::new();

        for url in self.order() {
            match fetch_sample(client, &url).await {
                Ok(sample) => {
                    self.on_response(url, &sample.cluster);
                    return Ok(Ok(sample));
                }
                // Further polls would repeat a wrong password.
                Err(FetchError::Request(error @ Error::Rejected { .. }))
                    if error.is_access_denied() =>
                {
                    return Err(error);
                }
                Err(error) => causes.push(error.cause()),
            }
        }

        Ok(Err(causes.join("; ")))
    }

    /// Remembers the URL that has responded, and the members' URLs for a later failover.
    fn on_response(&mut self, url: String, cluster: &ClusterStatus) {
        self.current = url;
        self.discovered = cluster
            .members
            .iter()
            .flat_map(|member| &member.client_urls)
            .map(|url| url.trim_end_matches('/').to_owned())
            .collect();
    }

    /// Returns the URLs to try, without duplicates.
    fn order(&self) -> Vec<String> {
        let mut order = vec![self.current.clone()];
        for url in self.configured.iter().chain(&self.discovered) {
            if !order.contains(url) {
                order.push(url.clone());
            }
        }

        order
    }
}

/// Requests `GET /cluster` at one URL.
async fn fetch_sample(client: &Client, url: &str) -> Result<Sample, FetchError> {
    let endpoint = url.parse::<Endpoint>().map_err(Error::from).map_err(FetchError::Request)?;
    let cluster = fetch(client, &endpoint, "/cluster").await?;

    Ok(Sample { endpoint: endpoint.to_string(), cluster })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::cluster::display::model::tests::{HEALTHY, cluster, model};

    fn press(model: &mut Model, code: KeyCode) -> ControlFlow<()> {
        on_key(model, KeyEvent::from(code))
    }

    #[test]
    fn key_bindings_match_the_footer() {
        let mut model = model(&[cluster(HEALTHY, 7, 100)]);
        let name = |model: &Model| model.selected().unwrap().name().to_owned();
        for (key, expected) in [
            (KeyCode::Down, "n2"),
            (KeyCode::Tab, "n3"),
            (KeyCode::Up, "n2"),
            (KeyCode::BackTab, "n1"),
        ] {
            assert_eq!(press(&mut model, key), Continue(()));
            assert_eq!(name(&model), expected, "{key:?}");
        }

        assert_eq!(press(&mut model, KeyCode::Enter), Continue(()));
        assert_eq!(press(&mut model, KeyCode::Char('p')), Continue(()));
        assert!(model.is_zoomed && model.is_paused);

        assert_eq!(press(&mut model, KeyCode::Enter), Continue(()));
        assert_eq!(press(&mut model, KeyCode::Char('p')), Continue(()));
        assert!(!model.is_zoomed && !model.is_paused);

        assert_eq!(press(&mut model, KeyCode::Char('c')), Continue(()));
        for key in [KeyCode::Char('q'), KeyCode::Esc] {
            assert_eq!(press(&mut model, key), Break(()), "{key:?}");
        }

        let interrupt = KeyEvent::new(KeyCode::Char('c'), KeyModifiers::CONTROL);
        assert_eq!(on_key(&mut model, interrupt), Break(()));
    }

    #[tokio::test]
    async fn the_last_working_url_is_tried_first_and_only_once() {
        let url = |port| format!("http://127.0.0.1:{port}");
        let mut poller = Poller::new(vec![url(1), url(2)]);
        poller.discovered = vec![url(2), url(3)];
        assert_eq!(poller.order(), [url(1), url(2), url(3)]);

        poller.current = url(3);
        assert_eq!(poller.order(), [url(3), url(1), url(2)]);
    }
}
