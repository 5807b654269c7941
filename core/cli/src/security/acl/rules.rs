//! Converts command-line flags to ACL bindings and filters. Pure.

use chronik_security::acl::{
    Binding, CLUSTER_NAME, Filter, Operation, PatternFilter, PatternType, Permission, ResourceType, WILDCARD,
};

use crate::security::args::{ResourceArgs, RuleArgs};

/// The operations that a producer needs on its topics. Transactional ids need only the first two.
const PRODUCER_OPERATIONS: [Operation; 3] = [Operation::Write, Operation::Describe, Operation::Create];
/// The operations that a consumer needs on its topics. Groups need only the first.
const CONSUMER_OPERATIONS: [Operation; 2] = [Operation::Read, Operation::Describe];

/// A resource by its type and name.
type Resource<'a> = (ResourceType, &'a str);

/// Principal, host and permission; `None` matches any.
type AccessEntry<'a> = (Option<&'a str>, Option<&'a str>, Option<Permission>);

/// Returns the bindings to add.
///
/// # Errors
/// If a binding would have no effect, or would not have the intended effect. The first such binding is
/// reported.
pub(super) fn bindings(args: &RuleArgs) -> Result<Vec<Binding>, String> {
    let resources = resources(&args.resources);
    if resources.is_empty() {
        return Err("specify a resource with --topic, --group, --transactional-id or --cluster".to_owned());
    }
    let pattern = if args.resources.prefixed { PatternType::Prefixed } else { PatternType::Literal };
    let mut bindings = Vec::new();
    for (resource, name) in resources {
        check_no_trailing_wildcard(resource, name)?;
        let operations = operations(args, resource);
        if operations.is_empty() {
            return Err(format!(
                "--producer or --consumer needs no permission on {resource} '{name}': remove this resource"
            ));
        }
        for (principal, host, permission) in access_entries(args) {
            for operation in operations.iter().copied() {
                let binding = Binding {
                    resource,
                    // The cluster resource has a single name, so prefixes do not apply.
                    pattern: if resource == ResourceType::Cluster { PatternType::Literal } else { pattern },
                    name: name.to_owned(),
                    principal: principal.unwrap_or_default().to_owned(),
                    host: host.unwrap_or(WILDCARD).to_owned(),
                    operation,
                    permission: permission.unwrap_or(Permission::Allow),
                };
                binding.check().map_err(|problem| format!("{binding}: {problem}"))?;
                bindings.push(binding);
            }
        }
    }
    Ok(bindings)
}

/// Returns the filters that match the result of [`bindings`] for the same flags. Omitting a flag matches more
/// bindings.
///
/// # Errors
/// If no flag is given, which would match every ACL.
pub(super) fn delete_filters(principals: &[String], args: &RuleArgs) -> Result<Vec<Filter>, String> {
    let mut entries = access_entries(args);
    entries.extend(principals.iter().map(|principal| (Some(principal.as_str()), None, None)));
    let resources = resources(&args.resources);
    if entries.is_empty() && resources.is_empty() && args.operation.is_empty() {
        return Err(
            "specify which ACLs to delete with --principal, --topic or the flags given to acl add".to_owned()
        );
    }
    if entries.is_empty() {
        entries.push((None, None, None));
    }
    let mut filters = Vec::new();
    for entries in entries {
        if resources.is_empty() {
            let operations = args.operation.iter().copied().map(Some);
            let operations = operations.chain(args.operation.is_empty().then_some(None));
            filters.extend(operations.map(|operation| filter(entries, None, PatternFilter::Any, operation)));
        }
        for (resource, name) in &resources {
            let pattern = match args.resources.prefixed && *resource != ResourceType::Cluster {
                true => PatternFilter::Prefixed,
                false => PatternFilter::Literal,
            };
            let found = operations(args, *resource);
            let is_any = found.is_empty() && !args.producer && !args.consumer;
            let operations = found.into_iter().map(Some).chain(is_any.then_some(None));
            let operation_filter = |operation| filter(entries, Some((*resource, *name)), pattern, operation);
            filters.extend(operations.map(operation_filter));
        }
    }
    Ok(filters)
}

/// Returns the filters for the ACLs that apply to these resources or, with `--prefixed`, that have exactly
/// these prefixes. Without resources, matches all ACLs.
pub(super) fn list_filters(principals: &[String], args: &ResourceArgs) -> Vec<Filter> {
    let principals = principals.iter().map(|principal| (Some(principal.as_str()), None, None));
    let mut entries: Vec<AccessEntry<'_>> = principals.collect();
    if entries.is_empty() {
        entries.push((None, None, None));
    }
    let resources = resources(args);
    let pattern = if args.prefixed { PatternFilter::Prefixed } else { PatternFilter::Match };
    let mut filters = Vec::new();
    for entries in entries {
        if resources.is_empty() {
            let all = if args.prefixed { PatternFilter::Prefixed } else { PatternFilter::Any };
            filters.push(filter(entries, None, all, None));
        }
        filters.extend(resources.iter().map(|resource| filter(entries, Some(*resource), pattern, None)));
    }
    filters
}

fn filter(
    (principal, host, permission): AccessEntry<'_>,
    resource: Option<Resource<'_>>,
    pattern: PatternFilter,
    operation: Option<Operation>,
) -> Filter {
    Filter {
        resource: resource.map(|(resource, _)| resource),
        pattern,
        name: resource.map(|(_, name)| name.to_owned()),
        principal: principal.map(str::to_owned),
        host: host.map(str::to_owned),
        operation,
        permission,
    }
}

fn access_entries(args: &RuleArgs) -> Vec<AccessEntry<'_>> {
    let flags_by_permission = [
        (&args.allow_principal, &args.allow_host, Permission::Allow),
        (&args.deny_principal, &args.deny_host, Permission::Deny),
    ];
    let mut all = Vec::new();
    for (principals, hosts, permission) in flags_by_permission {
        for principal in principals {
            let hosts = hosts.iter().map(|host| Some(host.as_str())).chain(hosts.is_empty().then_some(None));
            all.extend(hosts.map(|host| (Some(principal.as_str()), host, Some(permission))));
        }
    }
    all
}

fn resources(args: &ResourceArgs) -> Vec<Resource<'_>> {
    let named = [
        (ResourceType::Topic, &args.topic),
        (ResourceType::Group, &args.group),
        (ResourceType::TransactionalId, &args.transactional_id),
        (ResourceType::DelegationToken, &args.delegation_token),
        (ResourceType::User, &args.user_principal),
    ];
    let named =
        named.into_iter().flat_map(|(kind, names)| names.iter().map(move |name| (kind, name.as_str())));
    named.chain(args.cluster.then_some((ResourceType::Cluster, CLUSTER_NAME))).collect()
}

/// Returns the operations for a resource of this type: those given with `--operation`, or those that
/// `--producer` and `--consumer` imply.
fn operations(args: &RuleArgs, resource: ResourceType) -> Vec<Operation> {
    let mut operations = args.operation.clone();
    let producer_operations = match resource {
        ResourceType::Topic => &PRODUCER_OPERATIONS[..],
        ResourceType::TransactionalId => &PRODUCER_OPERATIONS[..2],
        _ => &[],
    };
    let consumer_operations = match resource {
        ResourceType::Topic => &CONSUMER_OPERATIONS[..],
        ResourceType::Group => &CONSUMER_OPERATIONS[..1],
        _ => &[],
    };
    let roles = [(args.producer, producer_operations), (args.consumer, consumer_operations)];
    for operation in
        roles.into_iter().filter(|(is_requested, _)| *is_requested).flat_map(|(_, needed)| needed)
    {
        if !operations.contains(operation) {
            operations.push(*operation);
        }
    }
    operations
}

/// Rejects a name such as `orders-*`. Unless it is the whole name, `*` is a literal character rather than a
/// wildcard, and no topic name contains it.
fn check_no_trailing_wildcard(resource: ResourceType, name: &str) -> Result<(), String> {
    match name.strip_suffix('*') {
        Some(name_prefix) if !name_prefix.is_empty() => Err(format!(
            "'{name}' is not a pattern: to match every {} with this prefix, use '{name_prefix}' with \
             --prefixed",
            resource.name().to_lowercase().replace('_', " ")
        )),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;
    use crate::security::args::AclCommand;

    #[derive(Parser)]
    struct CommandLine {
        #[command(subcommand)]
        command: AclCommand,
    }

    fn parse_command(line: &str) -> Result<AclCommand, String> {
        let words = ["acl"].into_iter().chain(line.split_whitespace());
        CommandLine::try_parse_from(words).map(|line| line.command).map_err(|error| error.to_string())
    }

    fn bindings_for(line: &str) -> Result<Vec<String>, String> {
        let Ok(AclCommand::Add(args)) = parse_command(&format!("add {line}")) else { panic!("{line}") };
        Ok(bindings(&args)?.iter().map(ToString::to_string).collect())
    }

    fn filters_for(line: &str) -> Result<Vec<Filter>, String> {
        match parse_command(line)? {
            AclCommand::Delete { principal, rule } => delete_filters(&principal, &rule),
            AclCommand::List { principal, resources } => Ok(list_filters(&principal, &resources)),
            AclCommand::Add(_) => panic!("{line}"),
        }
    }

    #[test]
    fn flags_become_bindings() {
        assert_eq!(
            bindings_for("--allow-principal User:a --operation Read --topic t --prefixed").unwrap(),
            ["ALLOW READ on PREFIXED TOPIC 't' for User:a from *"]
        );
        assert_eq!(
            bindings_for("--allow-principal User:a --producer --topic t --transactional-id x").unwrap(),
            [
                "ALLOW WRITE on LITERAL TOPIC 't' for User:a from *",
                "ALLOW DESCRIBE on LITERAL TOPIC 't' for User:a from *",
                "ALLOW CREATE on LITERAL TOPIC 't' for User:a from *",
                "ALLOW WRITE on LITERAL TRANSACTIONAL_ID 'x' for User:a from *",
                "ALLOW DESCRIBE on LITERAL TRANSACTIONAL_ID 'x' for User:a from *",
            ]
        );
        assert_eq!(
            bindings_for("--allow-principal User:a --consumer --topic t --group g").unwrap(),
            [
                "ALLOW READ on LITERAL TOPIC 't' for User:a from *",
                "ALLOW DESCRIBE on LITERAL TOPIC 't' for User:a from *",
                "ALLOW READ on LITERAL GROUP 'g' for User:a from *",
            ]
        );
        let both =
            "--allow-principal User:a --deny-principal User:b --deny-host 10.0.0.7 --operation all --cluster";
        assert_eq!(
            bindings_for(both).unwrap(),
            [
                "ALLOW ALL on LITERAL CLUSTER 'kafka-cluster' for User:a from *",
                "DENY ALL on LITERAL CLUSTER 'kafka-cluster' for User:b from 10.0.0.7",
            ]
        );
    }

    #[test]
    fn ineffective_acls_are_rejected() {
        for (line, problem) in [
            ("--allow-principal User:a --operation Read", "specify a resource"),
            ("--allow-principal a --operation Read --topic t", "Type:name"),
            ("--allow-principal User:a --operation Read --topic orders-*", "'orders-' with --prefixed"),
            ("--allow-principal User:a --operation Write --group g", "no operation WRITE"),
            ("--allow-principal User:a --producer --topic t --group g", "needs no permission on GROUP 'g'"),
            ("--allow-principal User:a --allow-host h --operation Read --topic t", "host"),
        ] {
            let error = bindings_for(line).unwrap_err();
            assert!(error.contains(problem), "{line}: {error}");
        }
        for line in [
            "add --operation Read --topic t",
            "add --allow-principal User:a --topic t",
            "add --allow-principal User:a --consumer --topic t",
            "add --allow-principal User:a --producer --operation Read --topic t",
            "add --allow-principal User:a --operation Reed --topic t",
        ] {
            assert!(parse_command(line).is_err(), "{line}");
        }
        assert!(filters_for("delete").unwrap_err().contains("specify which"));
    }

    #[test]
    fn same_flags_delete_exactly_what_they_added() {
        let lines = [
            "--allow-principal User:a --operation Read --topic t --prefixed",
            "--allow-principal User:a --operation Read --topic t",
            "--allow-principal User:a --producer --topic t --transactional-id x",
            "--allow-principal User:b --consumer --topic t --group g",
            "--deny-principal User:a --deny-host 10.0.0.7 --operation All --cluster",
        ];
        for line in lines {
            let Ok(AclCommand::Add(args)) = parse_command(&format!("add {line}")) else { panic!("{line}") };
            let own_bindings = bindings(&args).unwrap();
            let filters = filters_for(&format!("delete {line}")).unwrap();
            let is_found = |binding: &Binding| filters.iter().any(|filter| filter.matches(binding));
            assert!(own_bindings.iter().all(is_found), "{line}");
            for other in lines.iter().filter(|other| **other != line) {
                let Ok(AclCommand::Add(args)) = parse_command(&format!("add {other}")) else {
                    panic!("{other}")
                };
                let others = bindings(&args).unwrap();
                assert!(
                    !others.iter().any(|binding| is_found(binding) && !own_bindings.contains(binding)),
                    "{line}: {other}"
                );
            }
        }
        let all: Vec<Filter> = filters_for("delete --principal User:a").unwrap();
        assert!(all.len() == 1 && all[0].permission.is_none() && all[0].resource.is_none());
    }

    #[test]
    fn listing_a_topic_returns_all_applicable_acls() {
        let mut all = Vec::new();
        for line in
            ["--topic orders", "--topic ord --prefixed", "--topic *", "--topic other", "--group orders"]
        {
            let line = format!("add --allow-principal User:a --operation Read {line}");
            let Ok(AclCommand::Add(args)) = parse_command(&line) else { panic!("{line}") };
            all.extend(bindings(&args).unwrap());
        }
        let count = |line: &str| {
            let filters = filters_for(line).unwrap();
            all.iter().filter(|binding| filters.iter().any(|filter| filter.matches(binding))).count()
        };
        assert_eq!(count("list"), 5);
        assert_eq!(count("list --topic orders"), 3);
        assert_eq!(count("list --topic ord --prefixed"), 1);
        assert_eq!(count("list --principal User:b"), 0);
    }
}
