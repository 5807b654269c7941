//! Imports every item that the library crates exported at commit 1c3fe91, under its path of that commit. This
//! file stops compiling if one is removed or moved without a re-export.

#![expect(unused_imports, reason = "the imports are the test")]

const _: () = {
    use chronik_core::cli::{Cli, Command};
};
const _: () = {
    use chronik_core::cluster_command::{Failure, run};
};
const _: () = {
    use chronik_core::cluster_command::plan::{
        Drain, Move, drain, grow_internal, preferred_first, rebalance, replicate,
    };
};
const _: () = {
    use chronik_core::cluster_command::view::{Member, Node, Partition, View, all_topics};
};
const _: () = {
    use chronik_core::config::cli::{
        COMMAND_CONFIG_VARIABLE, CONFIG_VARIABLE, ClientArgs, ClusterArgs, ClusterCommand,
        KAFKA_CONFIG_VARIABLE, LISTENERS_VARIABLE, LogCommand, PEERS_VARIABLE, RecoverArgs, RepairArgs,
        SettingName, StartArgs,
    };
};
const _: () = {
    use chronik_core::config::definition::{
        ConfigDefinition, ConfigError, Importance, Kind, Support, UpdateMode, Validator, split_list,
    };
};
const _: () = {
    use chronik_core::config::endpoint::Endpoint;
};
const _: () = {
    use chronik_core::config::server::{
        DEFAULT_LISTENER, Listener, LogFormat, Origin, Peer, SHARDS_MAX, ServerConfig, ServerConfigError,
        parse_endpoint, resolve,
    };
};
const _: () = {
    use chronik_core::config::server::security::{
        AuthorizationConfig, LinksConfig, LinksMode, ListenerLimits, ListenerSecurity, SecurityConfig,
    };
};
const _: () = {
    use chronik_core::config::tables::{
        broker_config, broker_configs, broker_synonyms, group_config, group_configs, topic_config,
        topic_configs,
    };
};
const _: () = {
    use chronik_core::console::{consume, group, produce, topic};
};
const _: () = {
    use chronik_core::console::args::{
        Bytes, Codec, ConsumeArgs, GroupArgs, GroupCommand, ProduceArgs, TopicArgs, TopicCommand,
    };
};
const _: () = {
    use chronik_core::coordinator::{
        Action, AppendError, AppendToken, CallId, GroupConfig, GroupCoordinator, GroupRequest, GroupResponse,
        KnownTopic, MemberIdSource, Name, RequestKind, Topics, TransactionCoordinator, partition_for_group,
    };
};
const _: () = {
    use chronik_core::coordinator::modern::{
        Kind, Limits, Renewal, Settings, ShareSettings, StartAt, TopicSight,
    };
};
const _: () = {
    use chronik_core::coordinator::modern::assignors::{Assignor, Slot, Subscriber, Worker, sticky};
};
const _: () = {
    use chronik_core::coordinator::records::{
        GroupValue, MemberValue, OffsetAndMetadata, Record, RecordError, RecordKey,
    };
};
const _: () = {
    use chronik_core::coordinator::share::{MEMBER_ID_BYTES_MAX, Operation, ShareCoordinator};
};
const _: () = {
    use chronik_core::coordinator::share::window::{Holder, RENEW, Taking, Window, not_acquired};
};
const _: () = {
    use chronik_core::coordinator::transaction::{
        ListFilter, MarkerOrder, ProducerEpoch, State, TopicPartition, TransactionAnswer, TransactionConfig,
        TransactionCoordinator, TransactionFigures, TransactionQuestion, TransactionRequest, TransactionView,
    };
};
const _: () = {
    use chronik_core::metadata::command::{
        COMPACTION, COMPACTION_USED, Command, ConfigScope, DecodeError, FEATURES_EPOCH, FORMAT_VERSION,
        GROUPS, GROUPS_USED, LARGE_BATCHES, MetadataReplica, PartitionPlacement, Replica, RequestId,
        SECURITY, SECURITY_USED, TRANSACTION_VERSION, TRANSACTION_VERSION_MAX, TRANSACTIONS,
        TRANSACTIONS_USED, decode, encode,
    };
};
const _: () = {
    use chronik_core::metadata::first_users::parse;
};
const _: () = {
    use chronik_core::metadata::image::{IMAGE_VERSION, ImageError, decode, encode};
};
const _: () = {
    use chronik_core::metadata::names::{
        CLUSTER_METADATA, CONSUMER_OFFSETS, NAME_LENGTH_MAX, NameError, SHARE_STATE, TRANSACTION_STATE,
        check_topic_name, collision_key, is_internal,
    };
};
const _: () = {
    use chronik_core::metadata::recency::{RIGHTS_HOLD_MS, Recency, SURVEY_EVERY_MS};
};
const _: () = {
    use chronik_core::metadata::requests::{ControllerReply, ControllerRequest, Mutator, Reached};
};
const _: () = {
    use chronik_core::metadata::security::{
        CREDENTIALS_MAX, PasswordChange, SecurityState, TokenChange, UserKey, UserResult,
    };
};
const _: () = {
    use chronik_core::metadata::snapshot::{
        Departures, FinalizedFeatures, Leader, PartitionView, Snapshot, SnapshotBuilder, TopicView,
    };
};
const _: () = {
    use chronik_core::metadata::state::{
        Broker, Change, Conflict, DEPARTED_KEPT_MAX, Departed, MetadataReplicas, MetadataState, Partition,
        REQUESTS_KEPT_MAX, Topic, changes_between,
    };
};
const _: () = {
    use chronik_core::node::run;
};
const _: () = {
    use chronik_core::node::data::{DataSetup, ShardStart, fit_shards, open_shards};
};
const _: () = {
    use chronik_core::node::dump::to_stdout;
};
const _: () = {
    use chronik_core::node::repair::{Damage, RepairError, Report, repair, run};
};
const _: () = {
    use chronik_core::node::repair::recover::{Recovery, Survey, survey};
};
const _: () = {
    use chronik_core::security::{Gate, NodeSecurity};
};
const _: () = {
    use chronik_core::security::access::Access;
};
const _: () = {
    use chronik_core::security::arrivals::ArrivalRates;
};
const _: () = {
    use chronik_core::security::audit::Audit;
};
const _: () = {
    use chronik_core::security::identity::Identity;
};
const _: () = {
    use chronik_core::security::keepers::{Keepers, SecurityError};
};
const _: () = {
    use chronik_core::security::login::{Admission, Client, Pending, Progress};
};
const _: () = {
    use chronik_core::security::passwords::PasswordThread;
};
const _: () = {
    use chronik_core::security::quotas::{ClientQuotas, Limits};
};
const _: () = {
    use chronik_core::security::verifiers::Known;
};
const _: () = {
    use chronik_core::security_command::{acl, init, user};
};
const _: () = {
    use chronik_core::security_command::args::{
        AclArgs, AclCommand, InitArgs, PasswordArgs, ResourceArgs, RuleArgs, SecurityCommand, UserArgs,
        UserCommand,
    };
};
const _: () = {
    use chronik_core::shard::{Event, Job, JobDone, JobId, Now, Outputs, Shard, ShardLimits};
};
const _: () = {
    use chronik_core::shard::message::{
        Acks, Call, Candidate, DeleteItem, EpochAnswer, EpochQuery, FetchItem, FetchOutcome, FetchSlice,
        FoundElsewhere, HeaderTrust, Isolation, LeaderEvent, LeaderHint, MarkerItem, Message, OffsetAnswer,
        OffsetQuery, PartitionSize, PeerMessage, PeerOut, ProduceItem, ProduceOutcome, ProduceSlice,
        ProduceTransaction, Reply, Request, TransactionMessage,
    };
};
const _: () = {
    use chronik_core::shard::shares::{Budget, ShareFigures, ShareItem, ShareRequest, ShareSlice, Wish};
};
const _: () = {
    use chronik_net::acceptor::{
        Accepted, Acceptor, AcceptorStats, Arrivals, BindError, BoundListener, ConnectionLimits,
        ListenerConfig, Permit, ReservedPort, Unlimited, bind, reserve,
    };
};
const _: () = {
    use chronik_net::codec::{
        AbortedTransaction, AdvertisedRange, ApiKey, ApiVersionRange, ApiVersionsRequest,
        ApiVersionsResponse, Batches, BrokerListing, CurrentLeader, DecodeError, ELEMENTS_MAX, EncodeError,
        EpochEndOffset, ErrorCode, FRAME_BYTES_MAX_DEFAULT, Fault, FetchPartition, FetchPartitionResponse,
        FetchRequest, FetchResponse, FetchTopic, FetchTopicResponse, FinalizedFeature, ForgottenTopic,
        FrameLengthError, FrameReader, HIGH_WATERMARK_UNSUPPORTED, MetadataBroker, MetadataHead,
        MetadataPartition, MetadataRequest, MetadataRequestTopic, MetadataResponse, MetadataTopic,
        MetadataWriter, NodeEndpoint, OPERATIONS_NOT_ASKED, PartitionListing, ProducePartition,
        ProducePartitionResponse, ProduceRequest, ProduceResponse, ProduceTopic, ProduceTopicResponse,
        Reader, RecordError, Request, RequestHeader, RequestPrefix, Response, ResponseFrame,
        STRING_BYTES_MAX, SUPPORTED, ShapeError, StrBytes, SupportedFeature, TopicListing, TopicRef,
        TxnMarker, UNKNOWN_TAGS_MAX, Unsent, Uuid, Wire, WireError, WriteTxnMarkersRequest, Writer,
        check_request, decode_header_rest, decode_request, decode_request_slice, encode_response,
        frame_length, messages, sentence,
    };
};
const _: () = {
    use chronik_net::codec::modern::Name;
};
const _: () = {
    use chronik_net::connection::{
        Call, CloseReason, ConnectionConfig, ConnectionInfo, ConnectionStats, Connections, Moved, Outcome,
        Responder, ResponseFrame, Service, Slot, Ways,
    };
};
const _: () = {
    use chronik_net::frame_reader::{
        DIRECT_BYTES_MIN, FIRST_STEP_BYTES, FRAME_BYTES_MAX, FrameError, FrameReader,
    };
};
const _: () = {
    use chronik_net::peer::{
        ClusterId, DownReason, Frame, FrameSink, Identity, IncomingLinks, IsForHost, KnownSum, Link,
        LinkEvent, LinkMode, LinkSecurity, LinkStats, LinkTls, Members, NotSent, NotSentReason, PeerConfig,
        PeerInfo, Refusal, RefusalCode, Registry, listen,
    };
};
const _: () = {
    use chronik_net::peer::backoff::{Backoff, BackoffConfig};
};
const _: () = {
    use chronik_net::peer::frame::{
        BODY_BYTES_MAX, CONTROL_BODY_BYTES_MAX, Decoder, Encoder, FIRST_STEP_BYTES, Frame, FrameError,
        HEADER_BYTES, KIND_MAX, KnownSum, MAGIC, PARTS_MAX, PIECE_BODY_BYTES_MAX, PIECES_FROM, SMALL_BYTES,
    };
};
const _: () = {
    use chronik_net::peer::handshake::{
        ADDRESS_BYTES_MAX, CLUSTER_ID_BYTES_MAX, COMPACTION_FROM, ClusterId, GROUPS_FROM, Greeting, Members,
        REFUSAL_TEXT_BYTES_MAX, Refusal, RefusalCode, SECURITY_FROM, TRANSACTIONS_FROM, VERSION_MAX,
        VERSION_MIN, is_address, judge,
    };
};
const _: () = {
    use chronik_net::peer::link::{Link, LinkEvent, LinkStats};
};
const _: () = {
    use chronik_net::peer::listener::{
        FrameSink, IncomingLinks, IncomingStats, ListenError, listen, serve_port,
    };
};
const _: () = {
    use chronik_net::peer::liveness::{Due, Liveness, LivenessConfig};
};
const _: () = {
    use chronik_net::peer::queue::{NotSent, NotSentReason, SendQueue};
};
const _: () = {
    use chronik_net::peer::registry::{Admission, Claim, Claims, Direction, Identity, Registry};
};
const _: () = {
    use chronik_net::peer::security::{IsForHost, LinkMode, LinkSecurity, LinkTls, host_of};
};
const _: () = {
    use chronik_net::rt::clock::{
        boottime_ms, monotonic_ms, monotonic_ns, process_cpu_ns, thread_cpu_ns, wall_ms,
    };
};
const _: () = {
    use chronik_net::rt::disk::{Begun, DirectFile, NotDurable};
};
const _: () = {
    use chronik_net::rt::event::{Event, LocalQueue, OneShotReceiver, OneShotSender, Wait, oneshot};
};
const _: () = {
    use chronik_net::rt::executor::{
        RING_DEPTH, Runtime, SHARDS_MAX, ShardContext, Shards, ShardsConfig, ShardsError, Task,
        available_cpus, run_shards, sleep, spawn, spawn_task, yield_now,
    };
};
const _: () = {
    use chronik_net::rt::helper::{HelperPool, Job};
};
const _: () = {
    use chronik_net::rt::mailbox::{Full, Outbox, Receiver, Sender, Unbound, WakeStats, mailbox};
};
const _: () = {
    use chronik_net::rt::panics::end_the_process;
};
const _: () = {
    use chronik_net::rt::preflight::{
        KERNEL_MIN, MEMLOCK_MIN_BYTES, PreflightError, check_data_directory, check_io_uring, check_kernel,
        check_machine, check_memlock, choose_runtime, raise_open_files,
    };
};
const _: () = {
    use chronik_net::rt::safety::{
        ACTIVE_INTERVAL_MS, Outstanding, QUIET_INTERVAL_MS, SafetyStats, outstanding, stats,
    };
};
const _: () = {
    use chronik_net::rt::seldom::Seldom;
};
const _: () = {
    use chronik_net::rt::signal::{SignalThread, listen};
};
const _: () = {
    use chronik_net::rt::transport::{Tls, TlsFailure};
};
const _: () = {
    use chronik_net::rt::writev::{OutQueue, SLICES_PER_CALL, send_some};
};
const _: () = {
    use chronik_raft::{
        Driver, DriverConfig, DriverOutput, GroupInit, Leadership, LoadError, MemberChange, NewGroup,
        Proposal, ProposeError, StepError, configuration_of, eraftpb, sole_voter_configuration, voters,
    };
};
const _: () = {
    use chronik_raft::driver::{
        Committed, Compacted, Driver, DriverConfig, DriverCounters, DriverOutput, EntryFetch, GroupInit,
        Installed, MemberChange, MemberProgress, NewGroup, Outgoing, Proposal, Room, entry_bytes,
    };
};
const _: () = {
    use chronik_raft::error::{LoadError, ProposeError, StepError};
};
const _: () = {
    use chronik_raft::frames::{
        ENTRIES_MAX, Encoded, FrameFault, HEARTBEATS_MAX, decode, decode_heartbeats, encode,
        encode_heartbeats,
    };
};
const _: () = {
    use chronik_raft::leadership::Leadership;
};
const _: () = {
    use chronik_raft::membership::{Members, Step, next_step};
};
const _: () = {
    use chronik_security::acl::{
        AclSet, Authorizer, AuthorizerRules, Binding, CLUSTER_NAME, Decision, EVERY_NAME, Filter, Operation,
        PatternFilter, PatternType, Permission, Reason, ResourceType, check_principal,
    };
};
const _: () = {
    use chronik_security::client::{
        ClientLogin, ClientSecurity, PemSource, PropertiesError, Protocol, property,
    };
};
const _: () = {
    use chronik_security::principal::{Principal, USER};
};
const _: () = {
    use chronik_security::quota::{
        Bucket, Buckets, Counters, Entity, Filter, FilterError, Match, Name, QuotaKey, QuotaSet, Rate,
    };
};
const _: () = {
    use chronik_security::sasl::{
        ClientError, ClientExchange, Credential, CredentialError, Decoy, Exchange, Login, Mechanism,
        PasswordCache, PasswordCheck, Refusal, Step, TokenCredential, Verifiers, random_text,
        salted_password,
    };
};
const _: () = {
    use chronik_security::sasl::bearer::{Keys, Settings, SettingsError, TokenError};
};
const _: () = {
    use chronik_security::sasl::client::{ClientError, ClientExchange};
};
const _: () = {
    use chronik_security::sasl::credential::{Credential, CredentialError, ITERATIONS, SALT_BYTES_MAX};
};
const _: () = {
    use chronik_security::sasl::delegation::{Grant, Secret, Token, fingerprint};
};
const _: () = {
    use chronik_security::sasl::plain::{PasswordCache, PasswordCheck};
};
const _: () = {
    use chronik_security::sasl::server::{Decoy, Exchange, Login, Refusal, Step, TokenCredential, Verifiers};
};
const _: () = {
    use chronik_security::tls::{
        Authority, ClientAuth, ClientSettings, Files, Issued, Keeper, LinkIdentity, MappingRules, Reloaded,
        ServerIdentity, TlsError, TlsSettings, TlsVersion, client, client_of, expires_at_s, is_for_host,
        links, principal, server, subject_name,
    };
};
const _: () = {
    use chronik_security::tls::client::{ClientSettings, client, client_of};
};
const _: () = {
    use chronik_security::tls::files::{ClientAuth, Files, TlsSettings, TlsVersion};
};
const _: () = {
    use chronik_security::tls::keeper::{Keeper, Reloaded};
};
const _: () = {
    use chronik_security::tls::links::{LinkIdentity, is_for_host, links};
};
const _: () = {
    use chronik_security::tls::mint::{Authority, Issued};
};
const _: () = {
    use chronik_security::tls::names::{MappingRules, expires_at_s, principal, subject_name};
};
const _: () = {
    use chronik_security::tls::rules::MappingRules;
};
const _: () = {
    use chronik_security::tls::server::{ServerIdentity, server};
};
const _: () = {
    use chronik_wal::batch::{
        BatchError, BatchHeader, BatchInfo, Batches, CRC_START, HEADER_BYTES, LENGTH_PREFIX_BYTES, MAGIC,
        NO_PRODUCER_ID, NO_SEQUENCE, NO_TIMESTAMP, ProduceLimits, RECORD_ERRORS_MAX, RecordError,
        TimestampType, assign, batches, check_crc, must_open, peek, sequence_plus, split_first,
        stamp_log_append_time, store_max_timestamp, validate_closed, validate_produced,
    };
};
const _: () = {
    use chronik_wal::batch::removed::{beginning_at, in_place_of, standing_for, without_records};
};
const _: () = {
    use chronik_wal::compress::{
        CompressError, Compression, CompressionLevels, DecompressCaps, RATIO_FREE_BYTES, compress_into,
        decompress,
    };
};
const _: () = {
    use chronik_wal::disk::{
        AlignedBuffer, BLOCK_BYTES, DirEntry, Disk, DiskFile, Mapping, OpenMode, OsDisk, Patient, SimDisk,
        TurnDevice, create_dirs_durably, lacks_descriptor, read_file, replace_file, settle_names,
        sync_parent,
    };
};
const _: () = {
    use chronik_wal::disk::os::{OsDisk, OsFile};
};
const _: () = {
    use chronik_wal::disk::sim::{SimCounts, SimDisk, SimFaults, Survival};
};
const _: () = {
    use chronik_wal::disk::uring::TurnWriter;
};
const _: () = {
    use chronik_wal::entry::{
        EntryKind, FlushPoint, GroupState, HardState, LogEntry, LogSink, LogStart, offset_payload,
    };
};
const _: () = {
    use chronik_wal::epochs::{EpochFileError, EpochStart, EpochTable, UNDEFINED_OFFSET};
};
const _: () = {
    use chronik_wal::frame::{
        BATCH_HEADER, BLOCK, FIRST_TURN, FORMAT_VERSION, FRAME_HEADER, FrameHeader, FrameInfo, FrameKind,
        HeaderFault, OpenedSegment, PayloadError, PlacedBatch, SegmentHeader, SegmentInfo, TURN_HEADER,
        TurnHeader, TurnInfo, WalIdentity, decode_checkpoint, decode_opened, decode_state, encode_checkpoint,
        encode_opened, encode_state, padded_turn_len,
    };
};
const _: () = {
    use chronik_wal::identity::{
        DIRECTORY_VERSION, Identity, IdentityError, SHARDS_MAX, identity_path, is_storable, new_directory_id,
        shard_of,
    };
};
const _: () = {
    use chronik_wal::lock::{DirectoryLock, LockError};
};
const _: () = {
    use chronik_wal::partition::{
        APPEND_BYTES_MAX, Compactable, Compaction, CompactionLimits, CompactionPolicy, CompactionStep,
        FileCache, FileDone, FileJob, FileLimits, FileStore, FilesError, Opened, PartitionIdentity,
        PartitionLog, ProducerSnapshot, READ_BYTES_MAX, ReadBatches, Replacement, RollPolicy, SalvageTo,
        Salvaged, SweepReport, TermRun, dump_log, log_path, sweep,
    };
};
const _: () = {
    use chronik_wal::placing::{Ground, Place, Placed, PlacedBehind, PlacedFile, PlacedWrite};
};
const _: () = {
    use chronik_wal::planted::{Bug, is_planted, plant};
};
const _: () = {
    use chronik_wal::producer_state::{
        AbortedTransaction, BATCHES_KEPT, EXPIRATION_MS_DEFAULT, MarkerRefusal, PRODUCERS_MAX_DEFAULT,
        ProducerCheck, ProducerLimits, ProducerTable, ProducerView, SnapshotError,
    };
};
const _: () = {
    use chronik_wal::records::{
        BatchBuilder, Detail, Glimpse, Headers, Marker, Record, RecordIter, Records, Retained,
        STREAMED_BYTES_MAX, find_timestamp, glance, partition_of_key, recompress, retain, write_records,
    };
};
const _: () = {
    use chronik_wal::recovery::{
        DamagedGroups, DumpError, EntryFrame, EntryLocation, EntryReader, Recovered, RecoveredGroup,
        dump_segment, is_segment, recover, recover_image,
    };
};
const _: () = {
    use chronik_wal::reshard::{Mended, ReshardError, finish_switch, mend, reshard};
};
const _: () = {
    use chronik_wal::shard_wal::{
        GroupProgress, Needs, OPENING, PARTITIONS, PAYLOAD_MAX, ShardWal, StillNeeded, TurnWrite, WRITE,
        WalConfig, WalError, WalJob, copy_in_steps, shard_directory, slot_of_name, slot_path,
        write_turn_blocking,
    };
};
const _: () = {
    use chronik_wal::tail::{ENTRY_OVERHEAD_BYTES, LogPosition, Tail, TailRead};
};
