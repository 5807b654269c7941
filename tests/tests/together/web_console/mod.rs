//! Tests the web console of real nodes: over plain HTTP, in Chromium, and beside Kafka's Java client.

mod browser;
mod changes;
mod cluster;
mod measured;
mod on_call;
mod records;
mod secured;

use chronik_tests::broker::{Broker, Options};
use chronik_tests::process::eventually;
use chronik_tests::transactions::{GROUP_KEY_TYPE, find_coordinator};
use chronik_tests::web::{self, Browser};

/// Text that becomes an element with a script if it is not escaped.
const XSS_PAYLOAD: &str = "\"'></textarea></pre><img src=x onerror=alert(1)><script>alert(1)</script>";

/// Starts a node with a console.
fn start(name: &str, options: Options) -> (Broker, Browser) {
    let broker = Broker::start_with(name, options.argument(web::CONSOLE_FLAG));
    let browser = Browser::from_log(|| broker.log());
    (broker, browser)
}

/// Commits an offset of partition 0 for a group without members.
fn commit(broker: &Broker, group: &str, topic: &str, offset: i64) {
    let mut connection = broker.connect();
    find_coordinator(&mut connection, GROUP_KEY_TYPE, group);
    eventually("the offset is committed", web::TIMEOUT, || {
        web::commit_offset(&mut connection, group, topic, offset)
    });
}

#[track_caller]
fn assert_escaped(page: &web::HttpResponse) {
    assert!(
        page.text().contains(XSS_PAYLOAD)
            || page.texts_between("value=\"", "\"").iter().any(|value| value.contains(XSS_PAYLOAD)),
        "{}",
        page.text()
    );
    assert!(!page.html.contains("<img src=x") && !page.html.contains("<script>"), "{}", page.html);
}
