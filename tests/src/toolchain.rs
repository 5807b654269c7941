//! Installs pinned versions of third-party clients into `.clients/` and caches them between runs.
//!
//! The first test that needs a toolchain sets it up, while holding a file lock. The setup saves a copy of the
//! toolchain's dependency list in a stamp file, and later runs compare the two to see whether the toolchain
//! is up to date. If a required program (`java`, `go`, …) is missing, the test fails with a one-line message
//! that names the program, unless the toolchain is listed in `CHRONIK_SKIP_CLIENTS`.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;

use crate::{lock, paths};

/// The Go module of the S3 server.
const S3_SERVER: &str = "github.com/versity/versitygw/cmd/versitygw@v1.12.0";
const GO_REMEDY: &str = "install Go 1.27 or newer and make sure that it can reach a module proxy";
const JAVA_REMEDY: &str = "install a JDK 25 or newer, and Maven 3.10 or newer";

/// The Maven plugin that fetches the jars; pinned like everything else.
const COPY_DEPENDENCIES: &str = "org.apache.maven.plugins:maven-dependency-plugin:3.11.0:copy-dependencies";

/// The goal of the same Maven plugin that fetches a single file.
const MAVEN_COPY_GOAL: &str = "org.apache.maven.plugins:maven-dependency-plugin:3.11.0:copy";

/// Maven coordinates of the schema registry.
const REGISTRY: &str = "io.apicurio:apicurio-registry-app:3.3.3:tar.gz:all";

/// The conda-forge packages with Helm, kubectl and a Kubernetes control plane.
const KUBERNETES: &str =
    "kubernetes-helm=4.2.0 kubernetes-client=1.34.3 kubernetes-server=1.34.3 etcd=3.4.16";

/// The remedy for a missing operating system package.
const INSTALL_PACKAGE: &str = "tests/run-ignored installs it";

/// A set of clients.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Toolchain {
    /// kafka-python, confluent-kafka and aiokafka in a virtual environment.
    Python,
    /// Kafka's own clients and console tools.
    Java,
    /// The Apicurio schema registry.
    Registry,
    /// franz-go, sarama and kafka-go.
    Go,
    /// kafkajs.
    Node,
    /// kcat, installed as an operating system package.
    Kcat,
    /// Chromium, installed as an operating system package. It renders the web console and benchmark reports.
    Chromium,
    /// Prometheus and `promtool`, unpacked from their Debian package.
    Prometheus,
}

impl Toolchain {
    /// Returns the toolchain's name in `CHRONIK_SKIP_CLIENTS`.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Toolchain::Python => "python",
            Toolchain::Java => "java",
            Toolchain::Registry => "registry",
            Toolchain::Go => "go",
            Toolchain::Node => "node",
            Toolchain::Kcat => "kcat",
            Toolchain::Chromium => "chromium",
            Toolchain::Prometheus => "prometheus",
        }
    }

    /// Sets up the toolchain and returns true, or returns false if it is listed in `CHRONIK_SKIP_CLIENTS`.
    /// Panics with a one-line message if the setup fails.
    #[must_use]
    pub fn ensure_installed(self) -> bool {
        static DONE: [OnceLock<()>; 8] = [const { OnceLock::new() }; 8];
        assert_test_is_ignored(self.name());
        let skipped = std::env::var("CHRONIK_SKIP_CLIENTS").unwrap_or_default();
        if skipped.split(',').any(|name| name.trim() == self.name()) {
            crate::summary::record_skip(&format!("{} is listed in CHRONIK_SKIP_CLIENTS", self.name()));
            return false;
        }
        DONE[self as usize].get_or_init(|| self.set_up());
        true
    }

    fn set_up(self) {
        let _guard = lock::acquire(&format!("setup-{}", self.name()));
        match self {
            Toolchain::Python => set_up_python("requirements.txt", "python"),
            Toolchain::Java => set_up_java(),
            Toolchain::Registry => set_up_registry(),
            Toolchain::Go => set_up_go(),
            Toolchain::Node => set_up_npm("node"),
            Toolchain::Prometheus => set_up_prometheus(),
            Toolchain::Kcat => self.run(Command::new("kcat").arg("-V"), INSTALL_PACKAGE),
            Toolchain::Chromium => self.run(Command::new("chromium").arg("--version"), INSTALL_PACKAGE),
        }
    }

    fn panic_missing(self, what: &str, remedy: &str) -> ! {
        panic!(
            "toolchain {}: {what}; {remedy}, or list it in CHRONIK_SKIP_CLIENTS to skip its tests",
            self.name()
        );
    }

    /// Runs one step of the set-up.
    fn run(self, command: &mut Command, remedy: &str) {
        let program = command.get_program().to_string_lossy().into_owned();
        match command.output() {
            Err(error) => self.panic_missing(&format!("`{program}` cannot be started ({error})"), remedy),
            Ok(output) if !output.status.success() => {
                let text = [output.stdout, output.stderr].concat();
                eprintln!("{}", String::from_utf8_lossy(&text));
                self.panic_missing(&format!("`{program}` failed with {}", output.status), remedy);
            }
            Ok(_) => {}
        }
    }
}

/// Panics in a test run that did not ask for ignored tests. A plain `cargo test` must need nothing but the
/// build's own tools, so a test that needs more has to be marked `#[ignore]`.
pub fn assert_test_is_ignored(needed: &str) {
    let is_test = paths::is_test_binary();
    let runs_ignored =
        std::env::args().any(|argument| argument == "--ignored" || argument == "--include-ignored");
    assert!(
        !is_test || runs_ignored,
        "this test needs {needed}: mark it #[ignore], or pass --include-ignored"
    );
}

/// Returns the interpreter of the virtual environment.
#[must_use]
pub fn python() -> PathBuf {
    paths::clients_directory().join("python/bin/python")
}

/// Returns the class path of Kafka's jars, setting up the Java toolchain if needed.
#[must_use]
pub fn java_libraries() -> String {
    assert!(Toolchain::Java.ensure_installed(), "this test needs the Java toolchain");
    format!("{}/*", paths::clients_directory().join("java/lib").display())
}

/// Returns the class path of Kafka Connect and MirrorMaker 2, setting up the Java toolchain if needed.
#[must_use]
pub fn connect_libraries() -> String {
    assert!(Toolchain::Java.ensure_installed(), "this test needs the Java toolchain");
    format!("{}/*", paths::clients_directory().join("connect/lib").display())
}

/// Class path of our Java programs and Kafka's jars.
#[must_use]
pub fn java_classes() -> String {
    format!("{}:{}", paths::clients_directory().join("java/classes").display(), java_libraries())
}

/// Returns the `java` command for the schema registry, run in the registry's directory.
#[must_use]
pub fn registry() -> Command {
    let mut command = Command::new("java");
    command.current_dir(paths::clients_directory().join("registry"));
    command
}

/// Returns the path of the Go client program, which uses franz-go, sarama and kafka-go.
#[must_use]
pub fn go_program() -> PathBuf {
    paths::clients_directory().join("go/clients")
}

/// Returns the directory of the npm packages.
#[must_use]
pub fn node_modules() -> PathBuf {
    paths::clients_directory().join("node/node_modules")
}

/// Returns the directory of the npm packages that drive Chromium, which are installed on first use.
#[must_use]
pub fn browser_modules() -> PathBuf {
    npm_modules("browser")
}

/// Installs the npm packages of `tests/clients/<name>` if necessary, and returns their directory.
fn npm_modules(name: &str) -> PathBuf {
    let _guard = lock::acquire(&format!("setup-{name}"));
    set_up_npm(name);
    paths::clients_directory().join(name).join("node_modules")
}

/// Returns the path of `prometheus` or `promtool`. A program on `PATH` is used unless there is an unpacked one.
#[must_use]
pub fn prometheus(program: &str) -> PathBuf {
    let unpacked = paths::clients_directory().join("prometheus/usr/bin").join(program);
    if unpacked.exists() { unpacked } else { program.into() }
}

/// Returns the S3 server versitygw, which is built from its Go module on first use.
#[must_use]
pub fn s3_server() -> PathBuf {
    let (directory, _guard) = (paths::clients_directory().join("s3"), lock::acquire("setup-s3"));
    if !is_up_to_date(&directory, S3_SERVER.as_bytes()) {
        let mut install = Command::new("go");
        install.args(["install", S3_SERVER]).env("GOBIN", &directory).env("CGO_ENABLED", "0");
        Toolchain::Go.run(&mut install, GO_REMEDY);
        write_stamp(&directory, S3_SERVER.as_bytes());
    }
    directory.join("versitygw")
}

/// Returns the directory with `moto_server`, and with a `python` that has the providers' libraries. They are installed
/// on first use.
#[must_use]
pub fn store_emulators() -> PathBuf {
    let _guard = lock::acquire("setup-emulators");
    set_up_python("emulators.txt", "emulators");
    paths::clients_directory().join("emulators/bin")
}

/// Returns the emulator of Azure Blob Storage, which is installed on first use.
#[must_use]
pub fn azurite() -> PathBuf {
    npm_modules("azurite").join(".bin/azurite-blob")
}

/// Returns the directory with Helm, kubectl and a Kubernetes control plane, which are downloaded on first use.
#[must_use]
pub fn kubernetes() -> PathBuf {
    assert_test_is_ignored("Helm and Kubernetes");
    let (directory, _guard) =
        (paths::clients_directory().join("kubernetes"), lock::acquire("setup-kubernetes"));
    if !is_up_to_date(&directory, KUBERNETES.as_bytes()) {
        let _ = std::fs::remove_dir_all(&directory);
        let mut install = Command::new("micromamba");
        install.args(["create", "--yes", "--quiet", "--channel", "conda-forge", "--prefix"]).arg(&directory);
        crate::program::run("micromamba", install.args(KUBERNETES.split(' ')));
        write_stamp(&directory, KUBERNETES.as_bytes());
    }
    directory.join("bin")
}

/// Returns the class path of Aiven's tiered storage plug-in for Kafka, which is downloaded on first use.
#[must_use]
pub fn tiered_storage_plugin() -> String {
    download_jars("tiered-pom.xml", "tiered-storage", &["-DexcludeGroupIds=org.apache.kafka,org.slf4j"])
}

/// Returns the class path of the newest Kafka broker that can load that plug-in, which is downloaded on first use.
#[must_use]
pub fn tiered_storage_broker() -> String {
    download_jars("tiered-broker-pom.xml", "tiered-broker", &[])
}

/// Downloads the dependencies of a Maven project into the directory `name`, and returns their class path.
fn download_jars(pom: &str, name: &str, options: &[&str]) -> String {
    let (directory, _guard) =
        (paths::clients_directory().join(name), lock::acquire(&format!("setup-{name}")));
    let pom = paths::client_source("java").join(pom);
    let expected_stamp = contents(std::slice::from_ref(&pom));
    if !is_up_to_date(&directory, &expected_stamp) {
        let mut maven = Command::new("mvn");
        maven.args(["-q", "-B", "-f"]).arg(&pom).arg(COPY_DEPENDENCIES).arg("-DincludeScope=runtime");
        maven.args(options);
        Toolchain::Java.run(maven.arg(format!("-DoutputDirectory={}", directory.display())), JAVA_REMEDY);
        write_stamp(&directory, &expected_stamp);
    }
    format!("{}/*", directory.display())
}

/// Returns whether a toolchain's directory was built from exactly these sources.
fn is_up_to_date(directory: &Path, sources: &[u8]) -> bool {
    std::fs::read(directory.join("stamp")).is_ok_and(|stamp| stamp == sources)
}

fn write_stamp(directory: &Path, sources: &[u8]) {
    std::fs::write(directory.join("stamp"), sources).expect("the stamp can be written");
}

/// Returns the files in `directory` that have one of these suffixes, sorted.
fn files_with_suffixes(directory: &Path, suffixes: &[&str]) -> Vec<PathBuf> {
    let entries =
        std::fs::read_dir(directory).unwrap_or_else(|error| panic!("{}: {error}", directory.display()));
    let mut files: Vec<PathBuf> = entries.map(|entry| entry.expect("a readable directory").path()).collect();
    files.retain(|path| suffixes.iter().any(|ending| path.to_string_lossy().ends_with(ending)));
    files.sort();
    files
}

fn contents(files: &[PathBuf]) -> Vec<u8> {
    let read =
        |path: &PathBuf| std::fs::read(path).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
    files.iter().flat_map(read).collect()
}

/// Installs the packages that a file in `tests/clients/python` lists, into the virtual environment `name`.
fn set_up_python(file: &str, name: &str) {
    let requirements = paths::client_source("python").join(file);
    let directory = paths::clients_directory().join(name);
    let expected_stamp = contents(std::slice::from_ref(&requirements));
    if is_up_to_date(&directory, &expected_stamp) {
        return;
    }
    let toolchain = Toolchain::Python;
    let remedy = "install Python 3.15 or newer with venv and pip";
    toolchain.run(Command::new("python3").args(["-m", "venv", "--clear"]).arg(&directory), remedy);
    let mut pip = Command::new(directory.join("bin/python"));
    pip.args([
        "-m",
        "pip",
        "install",
        "--quiet",
        "--disable-pip-version-check",
        "--no-deps",
        "--no-compile",
        "-r",
    ])
    .arg(&requirements);
    toolchain.run(&mut pip, "make sure that pip can reach a package index");
    write_stamp(&directory, &expected_stamp);
}

fn set_up_java() {
    let source = paths::client_source("java");
    let directory = paths::clients_directory().join("java");
    let toolchain = Toolchain::Java;
    for (pom, directory) in
        [("pom.xml", &directory), ("connect-pom.xml", &paths::clients_directory().join("connect"))]
    {
        let pom = source.join(pom);
        let expected_stamp = contents(std::slice::from_ref(&pom));
        if !is_up_to_date(directory, &expected_stamp) {
            // Remove the old jars first. With two versions on the class path, either one might be loaded.
            let _ = std::fs::remove_dir_all(directory);
            let mut maven = Command::new("mvn");
            maven.args(["-q", "-B", "-f"]).arg(&pom).arg(COPY_DEPENDENCIES).arg("-DincludeScope=runtime");
            maven.arg(format!("-DoutputDirectory={}", directory.join("lib").display()));
            toolchain.run(&mut maven, JAVA_REMEDY);
            write_stamp(directory, &expected_stamp);
        }
    }
    let programs = files_with_suffixes(&source, &[".java"]);
    let classes = directory.join("classes");
    let expected_stamp = contents(&programs);
    if is_up_to_date(&classes, &expected_stamp) {
        return;
    }
    let _ = std::fs::remove_dir_all(&classes);
    let mut compiler = Command::new("javac");
    compiler
        .args(["--release", "25", "-cp"])
        .arg(format!("{}/*", directory.join("lib").display()))
        .arg("-d")
        .arg(&classes)
        .args(&programs);
    toolchain.run(&mut compiler, JAVA_REMEDY);
    write_stamp(&classes, &expected_stamp);
}

fn set_up_registry() {
    let directory = paths::clients_directory().join("registry");
    if is_up_to_date(&directory, REGISTRY.as_bytes()) {
        return;
    }
    let toolchain = Toolchain::Registry;
    let _ = std::fs::remove_dir_all(&directory);
    std::fs::create_dir_all(&directory).expect("the directory can be created");
    let mut maven = Command::new("mvn");
    maven.current_dir(&directory).args(["-q", "-B", MAVEN_COPY_GOAL]).arg(format!("-Dartifact={REGISTRY}"));
    maven.arg(format!("-DoutputDirectory={}", directory.display()));
    toolchain.run(&mut maven, JAVA_REMEDY);
    let archive = files_with_suffixes(&directory, &[".tar.gz"]).pop().expect("Maven fetched the archive");
    toolchain.run(Command::new("tar").current_dir(&directory).arg("-xzf").arg(&archive), "install tar");
    std::fs::remove_file(archive).expect("the archive can be removed");
    write_stamp(&directory, REGISTRY.as_bytes());
}

/// Unpacks the package instead of installing it, because installing would add a user and start a service.
fn set_up_prometheus() {
    let directory = paths::clients_directory().join("prometheus");
    let toolchain = Toolchain::Prometheus;
    let remedy = "put prometheus and promtool on PATH";
    // Some releases of Debian have both programs in the first package.
    for program in ["prometheus", "promtool"] {
        if Command::new(prometheus(program)).arg("--version").output().is_ok_and(|run| run.status.success()) {
            continue;
        }
        // A private copy of the package lists is never stale, and needs no root.
        let download = paths::scratch("prometheus-package");
        let apt = || {
            let mut apt = Command::new("apt-get");
            for option in ["Dir::State::Lists", "Dir::Cache"] {
                apt.arg("-o").arg(format!("{option}={}", download.path().display()));
            }
            apt.current_dir(download.path());
            apt
        };
        toolchain.run(apt().arg("update"), remedy);
        toolchain.run(apt().args(["download", program]), remedy);
        let package =
            files_with_suffixes(download.path(), &[".deb"]).pop().expect("apt-get fetched the package");
        toolchain.run(Command::new("dpkg-deb").arg("--extract").arg(package).arg(&directory), remedy);
    }
}

fn set_up_go() {
    let source = paths::client_source("go");
    let directory = paths::clients_directory().join("go");
    let expected_stamp = contents(&files_with_suffixes(&source, &[".go", "go.mod", "go.sum"]));
    if is_up_to_date(&directory, &expected_stamp) {
        return;
    }
    let mut build = Command::new("go");
    build
        .current_dir(&source)
        .args(["build", "-mod=readonly", "-buildvcs=false", "-o"])
        .arg(go_program())
        .arg(".");
    Toolchain::Go.run(&mut build, GO_REMEDY);
    write_stamp(&directory, &expected_stamp);
}

/// Installs the npm packages that `tests/clients/NAME` lists.
fn set_up_npm(name: &str) {
    let files = files_with_suffixes(&paths::client_source(name), &[".json"]);
    let directory = paths::clients_directory().join(name);
    let expected_stamp = contents(&files);
    if is_up_to_date(&directory, &expected_stamp) {
        return;
    }
    std::fs::create_dir_all(&directory).expect("the directory can be created");
    for file in &files {
        let name = file.file_name().expect("a file has a name");
        std::fs::copy(file, directory.join(name)).expect("the package files can be copied");
    }
    let mut npm = Command::new("npm");
    npm.current_dir(&directory).args([
        "ci",
        "--no-audit",
        "--no-fund",
        "--loglevel=error",
        "--ignore-scripts",
        "--engine-strict",
    ]);
    Toolchain::Node.run(&mut npm, "install Node.js 26 or newer with npm");
    write_stamp(&directory, &expected_stamp);
}
