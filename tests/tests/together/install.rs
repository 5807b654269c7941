//! Follows `core/docs/install.md` as a new operator would, on three machines that are network and mount namespaces.

use std::fs;
use std::os::unix::fs::symlink;
use std::process::Command;

use chronik_tests::broker::{bench_binary, server_binary};
use chronik_tests::documents::Page;
use chronik_tests::program::run;
use chronik_tests::toolchain::{self, Toolchain};
use chronik_tests::{container, lock, paths};

/// Waits until Prometheus has scraped all nodes, and then reads the record while one node is stopped.
const CHECKS: &str = r#"
until curl -sf 127.0.0.1:9090/api/v1/query --data-urlencode 'query=sum(up)' | grep -q ',"3"]'; do sleep 1; done
curl -sf 127.0.0.1:9090/api/v1/rules | grep -q '"type":"alerting"'
ssh root@kafka1 'grep -q corrected /etc/chronik/node.toml && [ "$(grep -c "chronik-server starts" "$MACHINE/journal")" = 1 ]'
ssh root@kafka1 systemctl stop chronik
chronik-server consume orders --from beginning --until-end --command-config billing.properties
"#;

#[test]
#[ignore = "needs root, dpkg and Prometheus: run tests/run-ignored"]
fn the_page_leads_from_the_package_to_three_secured_and_monitored_machines() {
    if !container::is_permitted() || !Toolchain::Prometheus.ensure_installed() {
        return;
    }
    let _machine = lock::machine_shared();
    let scratch = paths::scratch("install");
    let (directory, programs) = (scratch.path(), scratch.path().join("programs"));
    fs::create_dir(&programs).unwrap();
    for program in [server_binary(), bench_binary()] {
        symlink(&program, programs.join(program.file_name().unwrap())).unwrap();
    }
    let mut package = Command::new(paths::repository().join("core/deploy/package"));
    run("package", package.arg("--binaries").arg(&programs).arg("--out").arg(directory));

    let mut page = Page::load("core/docs/install.md");
    page.text.truncate(page.text.find("\n## Next steps").unwrap());
    // The page tells the operator to save its only YAML block.
    let saved = format!("```sh\ncat >monitoring/prometheus.yml <<END\n{}END\n", page.blocks("yaml")[0]);
    page.text = page.text.replace(&format!("```yaml\n{}", page.blocks("yaml")[0]), &saved);
    let prometheus = toolchain::prometheus("prometheus");
    let alias = format!("prometheus() {{ command {prometheus:?} \"$@\"; }}\n");
    let blocks = page.blocks("sh");
    // A second paste of the installation must install a corrected node file, and leave the running nodes alone.
    let correction = "echo '# corrected' >>secured/node-1/node.toml\n";
    let installation = blocks.iter().find(|block| block.contains("dpkg --install")).unwrap();
    fs::write(
        directory.join("script"),
        [&*alias, &blocks.concat(), correction, installation, CHECKS].concat(),
    )
    .unwrap();

    let output = run(
        "install.md",
        Command::new(paths::client_source("machines").join("run")).arg(directory).arg("script"),
    );
    let count = |wanted: &str| output.lines().filter(|line| *line == wanted).count();
    assert_eq!((count("healthy"), count("hello")), (1, 2), "{output}");
}
