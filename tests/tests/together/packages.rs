//! Tests the build and the installable artifacts. Every crate must build its dependencies with the same
//! features, so that they are compiled only once. The Debian package, the tarball and the container image
//! must work outside the checkout.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use chronik_tests::broker::{bench_binary, server_binary};
use chronik_tests::container::{self, Container};
use chronik_tests::kubernetes::{items, pods, text};
use chronik_tests::process::{Process, eventually, free_port};
use chronik_tests::program::run;
use chronik_tests::{lock, paths};
use serde_json::{Value, json};

/// The version of the packages, and the tag of the image.
const VERSION: &str = env!("CARGO_PKG_VERSION");
/// Time after which a stopping server is considered hung.
const STOP_TIMEOUT: Duration = Duration::from_secs(40);

/// Returns the dependencies of the selected packages, each with the features it is built with.
fn features(package_flags: &[&str]) -> BTreeSet<String> {
    let mut tree = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    tree.current_dir(paths::repository()).args(["tree", "--locked", "--prefix", "none"]);
    tree.args(["--format", "{p} [{f}]", "--edges", "normal,build"]).args(package_flags);
    run("cargo tree", &mut tree).lines().map(|line| line.trim_end_matches(" (*)").to_owned()).collect()
}

#[test]
fn every_build_has_one_set_of_features() {
    let workspace = features(&["--workspace"]);
    for package in
        ["wal", "raft", "net", "net-client", "core", "core-coordinator", "core-shard", "bench", "tests"]
    {
        let package = &format!("chronik-{package}");
        let package_features = features(&["--package", package]);
        let mismatched: Vec<_> = package_features.difference(&workspace).collect();
        assert!(
            mismatched.is_empty(),
            "-p {package} rebuilds these dependencies: {mismatched:#?}\nlist their features in \
             wal/features/Cargo.toml"
        );
    }
}

/// A profile inherits the overrides of its parent, so a forgotten one would ship unoptimised code.
#[test]
fn the_profile_of_the_packages_undoes_every_override_of_release() {
    let manifest = std::fs::read_to_string(paths::repository().join("Cargo.toml")).unwrap();
    let overrides = |profile: &str| {
        let (_, table) = manifest.split_once(&format!("[profile.{profile}.package]\n")).unwrap();
        let lines = table.lines().take_while(|line| !line.starts_with('['));
        Vec::from_iter(lines.filter(|line| line.contains(" = {")))
    };
    let dist = overrides("dist");
    for line in overrides("release").into_iter().filter(|line| !line.ends_with("{ opt-level = 3 }")) {
        let (key, _) = line.rsplit_once(" = ").unwrap();
        let undone = format!("{key} = {} }}", if key.ends_with("codegen-units") { 1 } else { 3 });
        assert!(dist.contains(&undone.as_str()), "[profile.dist.package] lacks {undone}");
    }
}

/// Creates a topic, and produces and consumes a thousand records. `client` returns a `chronik-server` command.
fn round_trip(directory: &Path, client: impl Fn(&[&str]) -> Command) {
    run("topic create", &mut client(&["topic", "create", "numbers"]));
    let numbers: String = (1..=1000).map(|n| format!("{n}\n")).collect();
    let input = directory.join("numbers.txt");
    std::fs::write(&input, &numbers).expect("the file can be written");
    let input = std::fs::File::open(&input).expect("the file can be opened");
    run("produce", client(&["produce", "numbers"]).stdin(Stdio::from(input)));
    let read = run("consume", &mut client(&["consume", "numbers", "--from", "beginning", "--until-end"]));
    assert_eq!(read, numbers);
}

/// Runs the main use case with the binaries in `programs`: starts a node, creates a topic, and produces and
/// consumes a thousand records.
fn produce_and_consume(programs: &Path, config: &Path) {
    let directory = paths::scratch("packages-job");
    let log = directory.path().join("server.log");
    let server = programs.join("chronik-server");
    let (kafka, admin) = (format!("127.0.0.1:{}", free_port()), format!("127.0.0.1:{}", free_port()));
    let mut command = Command::new(&server);
    command.env_clear().current_dir(directory.path()).arg("start").arg("--config").arg(config);
    command.arg("--data-dir").arg(directory.path().join("data")).args(["--kafka", &kafka, "--admin", &admin]);
    let mut node = Process::start("chronik-server", &mut command, &log).expect("the broker starts");
    eventually("the node accepts connections", Duration::from_secs(20), || {
        std::net::TcpStream::connect(&kafka).is_ok()
    });

    let client = |words: &[&str]| {
        let mut command = Command::new(&server);
        command.env_clear().args(words).args(["--bootstrap", &kafka]);
        command
    };
    round_trip(directory.path(), client);

    node.signal(libc::SIGTERM);
    let status = node.wait(STOP_TIMEOUT).expect("the node exits after SIGTERM");
    assert!(status.success(), "the node exited with {status}");
}

/// Reads the image in both of its formats, and compares its settings with the Dockerfile's.
fn check_image_settings(archive: &Path, directory: &Path) {
    let inspect = |source: String| -> Value {
        let mut skopeo = Command::new("skopeo");
        skopeo.arg("--tmpdir").arg(directory).args(["inspect", "--config", &source]);
        serde_json::from_str(&run("skopeo", &mut skopeo)).expect("skopeo prints JSON")
    };
    let image = inspect(format!("oci-archive:{}:{VERSION}", archive.display()));
    assert_eq!(image, inspect(format!("docker-archive:{}:localhost/chronik:{VERSION}", archive.display())));
    let config = &image["config"];
    let variables = items(&config["Env"]).iter().filter_map(|variable| text(variable).split_once('='));
    let variables = variables.filter(|(name, _)| *name != "PATH");
    assert_eq!(pods::image_variables(), variables.map(|(name, value)| (name.into(), value.into())).collect());
    for port in ["9092/tcp", "5001/tcp", "9644/tcp"] {
        assert!(config["ExposedPorts"].get(port).is_some(), "{port} is exposed");
    }
    assert_eq!(config["Volumes"], json!({ "/var/lib/chronik": {} }));
    assert_eq!([&config["User"], &config["StopSignal"]], ["999:999", "SIGTERM"]);
}

/// Runs the main use case in a container of the image, with a read-only root and the chart's seccomp profile.
fn run_image(archive: &Path, directory: &Path) {
    let (layout, bundle) = (directory.join("layout"), directory.join("bundle"));
    std::fs::create_dir(&layout).expect("the directory can be created");
    run("tar", Command::new("tar").arg("-xf").arg(archive).current_dir(&layout));
    // umoci verifies every digest, and derives the container's configuration from the image's.
    let image = format!("{}:{VERSION}", layout.display());
    run("umoci", Command::new("umoci").args(["unpack", "--image", &image]).arg(&bundle));
    let read = |path: &str| {
        std::fs::read_to_string(bundle.join(path)).unwrap_or_else(|error| panic!("{path}: {error}"))
    };
    assert!(
        read("rootfs/etc/ssl/certs/ca-certificates.crt").matches("\n-----BEGIN CERTIFICATE").count() > 50
    );
    for package in ["chronik", "libc6", "libgcc-s1", "ca-certificates"] {
        assert!(!read(&format!("rootfs/usr/share/doc/{package}/copyright")).is_empty());
    }

    let mut config: Value = serde_json::from_str(&read("config.json")).expect("umoci writes JSON");
    config["process"]["terminal"] = json!(false);
    config["root"]["readonly"] = json!(true);
    config["linux"]["seccomp"] = container::seccomp_profile();
    // umoci makes the volume a tmpfs. A container engine makes it a copy of the image's directory.
    let volume = "/var/lib/chronik";
    let mounts = config["mounts"].as_array_mut().expect("the container has mounts");
    mounts.retain(|mount| mount["destination"] != volume);
    mounts.push(container::bind(&bundle.join(format!("rootfs{volume}")), volume, false));
    let mut node = Container::start(&bundle, &config);
    // The node advertises `localhost`, so its clients also test name resolution.
    let client = |node: &Container, words: &[&str]| node.exec(&[&["chronik-server"], words].concat());
    node.wait_until("the node is healthy", |node| {
        client(node, &["cluster", "health"]).output().expect("runc starts").status.success()
    });
    round_trip(directory, |words| client(&node, words));
    run("chronik-bench", &mut node.exec(&["chronik-bench", "--version"]));
    node.stop("SIGTERM");
    let has_io_uring = chronik_net::rt::preflight::check_io_uring().is_ok();
    assert_eq!(node.log().contains("using the epoll runtime"), !has_io_uring, "{}", node.log());
}

#[test]
#[ignore = "needs dpkg, skopeo, umoci, runc and root: run tests/run-ignored"]
fn packages_work_outside_the_checkout() {
    let _machine = lock::machine_shared();
    let directory = paths::scratch("packages");
    let (built, out) = (directory.path().join("built"), directory.path().join("out"));
    std::fs::create_dir(&built).expect("the directory can be created");
    for program in [server_binary(), bench_binary()] {
        let name = program.file_name().expect("a program has a name");
        std::os::unix::fs::symlink(&program, built.join(name)).expect("the symbolic link can be created");
    }
    let mut package = Command::new(paths::repository().join("core/deploy/package"));
    let printed = run("core/deploy/package", package.arg("--binaries").arg(&built).arg("--out").arg(&out));
    let files: Vec<PathBuf> = printed.lines().map(PathBuf::from).collect();
    let [deb, tarball, debug, image] = &files[..] else { panic!("expected four files: {printed}") };

    let root = directory.path().join("root");
    run("dpkg-deb", Command::new("dpkg-deb").arg("--extract").arg(deb).arg(&root));
    for file in
        ["etc/chronik/node.toml", "usr/lib/systemd/system/chronik.service", "usr/lib/sysusers.d/chronik.conf"]
    {
        assert!(root.join(file).is_file(), "{file} is in the package");
    }
    let unit = std::fs::read_to_string(root.join("usr/lib/systemd/system/chronik.service"))
        .expect("the unit file exists");
    assert!(
        unit.contains("ExecStart=/usr/bin/chronik-server start --config /etc/chronik/node.toml"),
        "{unit}"
    );
    produce_and_consume(&root.join("usr/bin"), &root.join("etc/chronik/node.toml"));

    let tarball_dir = directory.path().join("anywhere");
    std::fs::create_dir(&tarball_dir).expect("the directory can be created");
    run(
        "tar",
        Command::new("tar").arg("-xzf").arg(tarball).arg("--strip-components=1").current_dir(&tarball_dir),
    );
    produce_and_consume(&tarball_dir.join("bin"), &tarball_dir.join("node.toml"));
    let version = run(
        "chronik-bench",
        Command::new(tarball_dir.join("bin/chronik-bench")).env_clear().arg("--version"),
    );
    assert!(version.starts_with("chronik-bench "), "{version}");
    let size = |path: &Path| std::fs::metadata(path).expect("the file exists").len();
    assert!(
        size(&tarball_dir.join("bin/chronik-server")) < size(&server_binary()),
        "the packaged binary must be stripped of debug information"
    );
    assert!(size(debug) > 0);
    for file in ["monitoring/alerts.yaml", "monitoring/dashboard.json"] {
        let source = size(&paths::repository().join("core/deploy").join(file));
        assert_eq!(
            [size(&tarball_dir.join(file)), size(&root.join("usr/share/chronik").join(file))],
            [source; 2]
        );
    }

    check_image_settings(image, directory.path());
    if container::is_permitted() {
        run_image(image, directory.path());
    }
}

#[test]
#[ignore = "needs dpkg: run tests/run-ignored"]
fn package_builder_reports_invalid_options() {
    for (words, expected) in [
        (&["--binary", "x"][..], "package: unknown option --binary (--help lists them)"),
        (&["--out"], "package: --out needs a directory"),
        (&["--binaries", "/nonexistent"], "package: there is no /nonexistent/chronik-server"),
    ] {
        let output = Command::new(paths::repository().join("core/deploy/package")).args(words).output();
        let output = output.expect("the script starts");
        assert_eq!(output.status.code(), Some(2));
        assert_eq!(String::from_utf8_lossy(&output.stderr).trim(), expected);
    }
}
