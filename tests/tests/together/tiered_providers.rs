//! Emulators of the three providers over HTTPS, the variables of S3, and a store that throttles. Everything listens on
//! loopback, and uses dummy keys.

use std::fs;
use std::io::{BufRead as _, BufReader};
use std::net::{TcpListener, TcpStream};
use std::path::PathBuf;
use std::time::Duration;

use chronik_tests::broker::{Broker, Options};
use chronik_tests::process::{Process, eventually, free_port};
use chronik_tests::program::{run, with_bytecode_cache};
use chronik_tests::records::batch;
use chronik_tests::store::{
    S3Server, StoreFault, StoreProxy, TIERED_TOPIC_CONFIGS, TIMEOUT, fast_upload_flags, wait_until_remote,
};
use chronik_tests::toolchain::{self, Toolchain};
use chronik_tests::topics::{create, delete};
use chronik_tests::{lock, paths};
use chronik_wal::tiered::{ObjectKey, StoreRequest};
use chronik_wal_remote::{Credentials, Store, StoreSettings, StoreUrl};
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair, KeyUsagePurpose};

use crate::tiered_topics::command;

const S3_KEYS: &str = "AWS_ACCESS_KEY_ID=dummyid\nAWS_SECRET_ACCESS_KEY=dummysecret\n";

/// An emulator with the bucket `test`.
struct Emulator {
    _process: Process,
    directory: tempfile::TempDir,
    endpoint: String,
}

impl Emulator {
    fn start(kind: &str) -> Self {
        let (directory, port, programs) =
            (paths::scratch("emulator"), free_port(), toolchain::store_emulators());
        let mut authority = CertificateParams::default();
        authority.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        authority.key_usages = vec![KeyUsagePurpose::KeyCertSign];
        authority.distinguished_name.push(DnType::CommonName, "test CA");
        let (authority, key) = (
            CertifiedIssuer::self_signed(authority, KeyPair::generate().unwrap()).unwrap(),
            KeyPair::generate().unwrap(),
        );
        let mut server = CertificateParams::new(["127.0.0.1".to_owned()]).unwrap();
        // Python checks certificates strictly.
        server.use_authority_key_identifier_extension = true;
        let certificate = server.signed_by(&key, &authority).unwrap();
        for (name, pem) in [
            ("ca.pem", authority.pem()),
            ("server.pem", certificate.pem()),
            ("server.key", key.serialize_pem()),
        ] {
            fs::write(directory.path().join(name), pem).unwrap();
        }
        let (program, flags, path) = match kind {
            "azure" => (
                toolchain::azurite(),
                "--disableTelemetry --inMemoryPersistence --skipApiVersionCheck --cert server.pem --key \
                 server.key --blobHost 127.0.0.1 --blobPort",
                "/acct",
            ),
            _ => (programs.join("moto_server"), "-c server.pem -k server.key -H 127.0.0.1 -p", ""),
        };
        let mut server = with_bytecode_cache(&program);
        server
            .args(flags.split(' '))
            .arg(port.to_string())
            .env("AZURITE_ACCOUNTS", "acct:ZHVtbXlrZXk=")
            .current_dir(&directory);
        let process = Process::start(kind, &mut server, &directory.path().join("log")).unwrap();
        eventually("the emulator listens", 2 * TIMEOUT, || TcpStream::connect(("127.0.0.1", port)).is_ok());
        let endpoint = format!("https://127.0.0.1:{port}{path}");
        let mut python = with_bytecode_cache(&programs.join("python"));
        run(
            "buckets.py",
            python
                .arg(paths::client_source("python").join("buckets.py"))
                .args([kind, &endpoint, "ca.pem"])
                .current_dir(&directory),
        );
        Self { _process: process, directory, endpoint }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    fn settings(&self, url: &str, keys: &str) -> StoreSettings {
        fs::write(self.path("keys"), keys).unwrap();
        StoreSettings {
            endpoint: Some(self.endpoint.clone()),
            ca_file: Some(self.path("ca.pem")),
            ..settings(url, self.path("keys"))
        }
    }

    /// Uploads, checks, restores, reads and deletes a topic.
    fn check_life_cycle(&self, url: &str, keys: &str) {
        let store = Store::open(&self.settings(url, keys), 1).unwrap();
        let store_flags = format!(
            "--store-endpoint={} --store-credentials={} --store-ca-file={}",
            self.endpoint,
            self.path("keys").display(),
            self.path("ca.pem").display()
        );
        let options = options(url, &store_flags).kafka("store.restore.grace.ms", "0");
        let old = start_with_tiered_record(options.clone());
        command(&old, &format!("store check --read {store_flags}"));
        let has_topic = |(name, size): &(String, u64)| {
            name.contains("/metadata/")
                && format!("{:?}", store.execute(StoreRequest::Get(name.clone(), 0..*size)))
                    .contains("remote.storage.enable")
        };
        eventually("the metadata is uploaded", TIMEOUT, || store.list("").unwrap().iter().any(has_topic));
        drop(old);
        let new = Broker::start_with("provider", options);
        command(&new, &format!("cluster restore --take-over --from {url} {store_flags}"));
        assert_eq!(command(&new, "consume t --from beginning --until-end"), "record\n");
        delete(&mut new.connect(), "t");
        eventually("the objects are deleted", TIMEOUT, || {
            std::thread::sleep(Duration::from_millis(200));
            store
                .list("")
                .unwrap()
                .iter()
                .all(|(name, _)| ObjectKey::parse(name.rsplit('/').next().unwrap()).is_none())
        });
    }
}

fn settings(url: &str, keys: PathBuf) -> StoreSettings {
    StoreSettings {
        url: StoreUrl::parse(url).unwrap(),
        endpoint: None,
        region: None,
        credentials: Some(Credentials::File(keys)),
        ca_file: None,
    }
}

fn options(url: &str, store_flags: &str) -> Options {
    fast_upload_flags(url)
        .iter()
        .map(String::as_str)
        .chain(store_flags.split(' '))
        .fold(Options::default(), Options::argument)
}

/// Starts a node whose topic `t` has one record, which is only in the store.
fn start_with_tiered_record(options: Options) -> Broker {
    let broker = Broker::start_with("provider", options);
    create(&mut broker.connect(), "t", 1, &TIERED_TOPIC_CONFIGS);
    broker.connect().produce("t", 0, batch(&["record"])).unwrap();
    wait_until_remote(&mut broker.connect(), "t", 0);
    broker
}

fn put_error(settings: &StoreSettings) -> String {
    Store::open(settings, 1)
        .unwrap()
        .execute(StoreRequest::Put("a".into(), vec!["body".into()]))
        .unwrap_err()
        .to_string()
}

#[test]
#[ignore = "needs Python and Node: run tests/run-ignored"]
fn azure_works_over_https() {
    if Toolchain::Python.ensure_installed() && Toolchain::Node.ensure_installed() {
        let _machine = lock::machine_shared();
        Emulator::start("azure").check_life_cycle(
            "az://test/prefix",
            "AZURE_STORAGE_ACCOUNT_NAME=acct\nAZURE_STORAGE_ACCOUNT_KEY=ZHVtbXlrZXk=",
        );
    }
}

#[test]
#[ignore = "needs Python: run tests/run-ignored"]
fn google_and_an_s3_bucket_with_object_lock_work_over_https() {
    if !Toolchain::Python.ensure_installed() {
        return;
    }
    let _machine = lock::machine_shared();
    let google = Emulator::start("s3");
    let key = KeyPair::generate_for(&rcgen::PKCS_RSA_SHA256).unwrap().serialize_pem();
    let account = serde_json::json!({
        "type": "service_account", "private_key": key, "private_key_id": "1", "client_email": "a@example.invalid"
    });
    fs::write(google.path("account.json"), account.to_string()).unwrap();
    google.check_life_cycle(
        "gs://test/prefix",
        &format!("GOOGLE_APPLICATION_CREDENTIALS={}", google.path("account.json").display()),
    );

    let locked = Emulator::start("locked");
    let plain = locked.settings("s3://test", S3_KEYS);
    for (settings, remedy) in [
        (plain.clone(), "AWS_CHECKSUM_ALGORITHM=sha256"),
        (StoreSettings { ca_file: None, ..plain }, "store.ca_file"),
    ] {
        let error = put_error(&settings);
        assert!(error.contains(remedy), "{error}");
    }
    locked.check_life_cycle("s3://test/prefix", &format!("{S3_KEYS}AWS_CHECKSUM_ALGORITHM=sha256"));
}

#[test]
fn the_variables_of_s3_reach_the_requests() {
    let (directory, listener) = (paths::scratch("variables"), TcpListener::bind("127.0.0.1:0").unwrap());
    let (keys, address) = (directory.path().join("keys"), listener.local_addr().unwrap());
    let variables = "AWS_DEFAULT_REGION=eu-north-1\nAWS_SSE_KMS_KEY_ID=the-key\nAWS_DISABLE_BULK_DELETE=true\nAWS_CHECKSUM_ALGORITHM=SHA256";
    fs::write(&keys, format!("{S3_KEYS}{variables}\nAWS_ENDPOINT_URL=http://{address}")).unwrap();
    let store = Store::open(&settings("s3://test", keys), 1).unwrap();
    for (request, parts) in [
        (
            StoreRequest::Put("a".into(), Vec::new()),
            &[
                "/eu-north-1/s3/",
                "encryption: aws:kms",
                "key-id: the-key",
                "x-amz-checksum-sha256: ",
                "sdk-checksum-algorithm: SHA256",
            ][..],
        ),
        (StoreRequest::Delete("a".into()), &["DELETE /test/a "]),
    ] {
        store.submit(request, drop, |()| None);
        let lines = BufReader::new(listener.accept().unwrap().0).lines().map_while(Result::ok);
        let head: String = lines.take_while(|line| !line.is_empty()).collect();
        assert!(parts.iter().all(|part| head.contains(part)), "{head}");
    }
}

#[test]
#[ignore = "needs Go: run tests/run-ignored"]
fn a_command_waits_for_a_store_that_throttles() {
    if !Toolchain::Go.ensure_installed() {
        return;
    }
    let (_machine, server) = (lock::machine_shared(), S3Server::start());
    let proxy = StoreProxy::start(server.port());
    let store_flags = server.flags(proxy.port()).join(" ");
    let broker = start_with_tiered_record(options("s3://test", &store_flags));
    proxy.set_fault(StoreFault::Unavailable);
    std::thread::scope(|scope| {
        scope.spawn(|| command(&broker, &format!("store check --read {store_flags}")));
        std::thread::sleep(Duration::from_secs(5));
        proxy.set_fault(StoreFault::None);
    });
}
