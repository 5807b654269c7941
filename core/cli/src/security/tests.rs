//! Tests `user` and `acl` against a fake loopback node that requires TLS and SASL, and checks their requests.

use std::io::Write as _;

use bytes::{Bytes, BytesMut};
use chronik_net_codec::ApiKey;
use chronik_security::client::{ClientSecurity, Protocol, SaslCredentials};
use chronik_security::sasl::{Credential, Mechanism};
use clap::{Parser, Subcommand};
use kafka_protocol::messages::alter_user_scram_credentials_response::AlterUserScramCredentialsResult;
use kafka_protocol::messages::create_acls_response::AclCreationResult;
use kafka_protocol::messages::delete_acls_response::{DeleteAclsFilterResult, DeleteAclsMatchingAcl};
use kafka_protocol::messages::describe_acls_response::{AclDescription, DescribeAclsResource};
use kafka_protocol::messages::describe_user_scram_credentials_response::{
    CredentialInfo, DescribeUserScramCredentialsResult,
};
use kafka_protocol::messages::{
    AlterUserScramCredentialsRequest, AlterUserScramCredentialsResponse, CreateAclsRequest,
    CreateAclsResponse, DeleteAclsRequest, DeleteAclsResponse, DescribeAclsRequest, DescribeAclsResponse,
    DescribeClusterResponse, DescribeUserScramCredentialsRequest, DescribeUserScramCredentialsResponse,
};
use kafka_protocol::protocol::{Decodable, StrBytes};

use super::args::{AclArgs, UserArgs};
use crate::cluster::tests::node::{Node, SecurityRequirements, USER, encoded};
use crate::cluster::{Failure, Outcome};

#[derive(Parser)]
struct CommandLine {
    #[command(subcommand)]
    command: TestCommand,
}

#[derive(Subcommand)]
enum TestCommand {
    User(UserArgs),
    Acl(Box<AclArgs>),
}

/// Responds as a cluster with the user `alice` and one ACL for her. Any new password must be `pencil`.
fn respond(api: ApiKey, version: i16, body: &mut Bytes) -> BytesMut {
    let alice = StrBytes::from_static_str("alice");
    match api {
        ApiKey::DescribeUserScramCredentials => {
            let requested = DescribeUserScramCredentialsRequest::decode(body, version).unwrap().users;
            let credential = CredentialInfo::default().with_mechanism(1).with_iterations(4096);
            let known = DescribeUserScramCredentialsResult::default()
                .with_user(alice.clone())
                .with_credential_infos(vec![credential]);
            let row = match requested.and_then(|requested| requested.into_iter().next()) {
                Some(user) if user.name != alice => {
                    DescribeUserScramCredentialsResult::default().with_user(user.name).with_error_code(91)
                }
                _ => known,
            };
            encoded(&DescribeUserScramCredentialsResponse::default().with_results(vec![row]), version)
        }
        ApiKey::AlterUserScramCredentials => {
            let request = AlterUserScramCredentialsRequest::decode(body, version).unwrap();
            for new in &request.upsertions {
                let mechanism = Mechanism::from_code(new.mechanism).unwrap();
                let iterations = u32::try_from(new.iterations).unwrap();
                let salt = new.salt.to_vec();
                let stored =
                    Credential::from_salted_password(mechanism, salt, iterations, &new.salted_password);
                assert!(stored.unwrap().verify_password(mechanism, b"pencil"));
            }
            let changed = request.upsertions.iter().map(|new| &new.name);
            let changed = changed.chain(request.deletions.iter().map(|deleted_entry| &deleted_entry.name));
            let row = |name: &StrBytes| AlterUserScramCredentialsResult::default().with_user(name.clone());
            let response =
                AlterUserScramCredentialsResponse::default().with_results(changed.map(row).collect());
            encoded(&response, version)
        }
        ApiKey::CreateAcls => {
            let request = CreateAclsRequest::decode(body, version).unwrap();
            let error_code_for = |name: &str| if name == "secret" { 31 } else { 0 };
            let row = |one: &kafka_protocol::messages::create_acls_request::AclCreation| {
                AclCreationResult::default().with_error_code(error_code_for(&one.resource_name))
            };
            encoded(
                &CreateAclsResponse::default().with_results(request.creations.iter().map(row).collect()),
                version,
            )
        }
        ApiKey::DescribeAcls => {
            let request = DescribeAclsRequest::decode(body, version).unwrap();
            let rule = AclDescription::default()
                .with_principal(StrBytes::from_static_str("User:alice"))
                .with_host(StrBytes::from_static_str("*"))
                .with_operation(3)
                .with_permission_type(3);
            let resource = DescribeAclsResource::default()
                .with_resource_type(2)
                .with_resource_name(StrBytes::from_static_str("orders"))
                .with_pattern_type(3)
                .with_acls(vec![rule]);
            let matches_alice = request.principal_filter.is_none_or(|principal| principal.ends_with("alice"));
            let found = if matches_alice { vec![resource] } else { Vec::new() };
            encoded(&DescribeAclsResponse::default().with_resources(found), version)
        }
        ApiKey::DeleteAcls => {
            let request = DeleteAclsRequest::decode(body, version).unwrap();
            let deleted_entry = DeleteAclsMatchingAcl::default()
                .with_resource_type(2)
                .with_resource_name(StrBytes::from_static_str("orders"))
                .with_pattern_type(3)
                .with_principal(StrBytes::from_static_str("User:alice"))
                .with_host(StrBytes::from_static_str("*"))
                .with_operation(3)
                .with_permission_type(3);
            let row = DeleteAclsFilterResult::default().with_matching_acls(vec![deleted_entry]);
            let rows = vec![row; request.filters.len()];
            encoded(&DeleteAclsResponse::default().with_filter_results(rows), version)
        }
        ApiKey::DescribeCluster => encoded(&DescribeClusterResponse::default(), version),
        _ => panic!("{api:?}"),
    }
}

struct Fixture {
    directory: tempfile::TempDir,
}

impl Fixture {
    /// Starts a node and writes the files needed to connect to it.
    fn new() -> Self {
        let node = Node::start(SecurityRequirements::new(Protocol::SaslSsl), respond);
        let fixture = Self { directory: tempfile::tempdir().unwrap() };
        fixture.write(
            "admin.properties",
            &format!(
                "bootstrap.servers={}\nsecurity.protocol=SASL_SSL\nsasl.mechanism=SCRAM-SHA-512\n\
                 sasl.username={}\nsasl.password={}\n{}",
                node.address,
                USER.0,
                USER.1,
                node.truststore_property()
            ),
        );
        fixture.write("password", "pencil\n");
        fixture
    }

    fn write(&self, name: &str, text: &str) {
        std::fs::File::create(self.directory.path().join(name)).unwrap().write_all(text.as_bytes()).unwrap();
    }

    /// Runs a command line. A leading `@` makes a word a path in the test directory.
    fn run(&self, line: &str) -> Result<Outcome, Failure> {
        let line = format!("chronik-server {line} --command-config @admin.properties");
        let words = line.split_whitespace().map(|word| match word.strip_prefix('@') {
            Some(name) => self.directory.path().join(name).display().to_string(),
            None => word.to_owned(),
        });
        match CommandLine::try_parse_from(words).unwrap_or_else(|error| panic!("{error}")).command {
            TestCommand::User(args) => super::user::execute(&args),
            TestCommand::Acl(args) => super::acl::execute(&args),
        }
    }

    fn output(&self, line: &str) -> String {
        self.run(line).unwrap_or_else(|failure| panic!("{line}: {failure}")).text
    }

    fn rejection(&self, line: &str) -> String {
        self.run(line).unwrap_err().to_string()
    }
}

#[test]
fn users_are_created_changed_and_deleted() {
    let fixture = Fixture::new();
    assert_eq!(
        fixture.output(
            "user add bob --password-file @password --mechanism scram-sha-256 --mechanism SCRAM-SHA-512"
        ),
        "user bob was created (SCRAM-SHA-256, SCRAM-SHA-512)\n"
    );
    fixture.output("user add carol --password-file @password --write-config @carol.properties");
    let carol = std::fs::read_to_string(fixture.directory.path().join("carol.properties")).unwrap();
    let admin = std::fs::read_to_string(fixture.directory.path().join("admin.properties")).unwrap();
    let [carol, admin] = [carol, admin].map(|text| ClientSecurity::from_properties(&text).unwrap());
    let login = |security: &ClientSecurity| match &security.login {
        Some(SaslCredentials::Password { user, password, .. }) => [user.clone(), password.clone()],
        other => panic!("{other:?}"),
    };
    assert_eq!((login(&carol), &carol.trusted), (["carol", "pencil"].map(str::to_owned), &admin.trusted));
    let exists_error = fixture.rejection("user add dave --generate --write-config @carol.properties");
    assert!(
        exists_error.ends_with("carol.properties already exists and was not overwritten"),
        "{exists_error}"
    );
    let duplicate_error =
        fixture.rejection("user add alice --password-file @password --mechanism SCRAM-SHA-256");
    assert!(duplicate_error.contains("already has a password for SCRAM-SHA-256"), "{duplicate_error}");
    assert_eq!(
        fixture.output("user passwd alice --password-file @password"),
        "user alice has a new password (SCRAM-SHA-256)\n",
        "only the user's existing mechanisms change"
    );
    assert!(fixture.rejection("user passwd bob --generate").contains("there is no user 'bob'"));
    let deleted = fixture.run("user delete alice").unwrap();
    assert_eq!((deleted.text.as_str(), &deleted.json["rules_left"]), ("user alice is deleted\n", &1.into()));
    assert!(
        fixture
            .rejection("user delete alice --mechanism SCRAM-SHA-512")
            .contains("no password for SCRAM-SHA-512")
    );
    let list = fixture.run("user list").unwrap();
    assert!(list.text.contains("alice  SCRAM-SHA-256"), "{}", list.text);
    assert_eq!(list.json["users"][0]["mechanisms"][0]["iterations"], 4096);
    for (name, problem) in [("User:bob", "given as 'bob'"), ("jürgen", "ASCII")] {
        let error = fixture.rejection(&format!("user add {name} --generate"));
        assert!(error.contains(problem), "{error}");
    }
}

#[test]
fn acls_are_added_listed_and_deleted() {
    let fixture = Fixture::new();
    let added = fixture.run("acl add --allow-principal User:bob --producer --topic orders").unwrap();
    assert!(added.is_ok && added.json["added"].as_array().is_some_and(|added| added.len() == 3));
    let partial_outcome =
        fixture.run("acl add --allow-principal User:bob --operation Read --topic a --topic secret").unwrap();
    assert!(
        !partial_outcome.is_ok
            && partial_outcome.text.contains(" a ")
            && !partial_outcome.text.contains("secret"),
        "{}",
        partial_outcome.text
    );
    let reason = partial_outcome.json["refused"][0]["reason"].as_str().unwrap_or_default();
    assert!(reason.contains("requires Alter on the cluster"), "{reason}");
    let list = fixture.run("acl list --principal User:alice").unwrap();
    assert_eq!(list.json["acls"][0]["name"], "orders");
    assert!(
        list.text.contains("User:alice  ALLOW       READ       TOPIC     LITERAL  orders  *"),
        "{}",
        list.text
    );
    assert_eq!(fixture.output("acl list --principal User:bob"), "");
    assert!(fixture.output("acl delete --principal User:alice").starts_with("deleted:\nPRINCIPAL"));
}
