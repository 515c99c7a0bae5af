//! The public items of release 0.4.0 by name: the data client's crates and those that their signatures use.
//!
//! Generic methods are not listed, because they cannot be named without their types.

macro_rules! items {
    ($module:path: $($name:ident)*) => {
        const _: () = {
            use $module as module;
            $(use module::$name as _;)*
        };
    };
}

macro_rules! methods {
    ($kind:ty: $($name:ident)*) => {
        const _: () = {
            $(let _ = <$kind>::$name;)*
        };
    };
}

items!(mdm_api::address: AddressChange AddressRole host_of is_localhost join_host_port);
methods!(mdm_api::address::AddressRole: from_word word);
items!(mdm_api::advice: Advice Finding Healing Plan Question);
items!(mdm_api::assessment: Assessment CRITICAL_HOSTS_MAX Impact PoolAssessment Safety);
methods!(mdm_api::assessment::Safety: exit_code key word);
items!(mdm_api::audit: AuditFilter AuditLine AuditObject By clip);
methods!(mdm_api::audit::AuditFilter: wants);
methods!(mdm_api::audit::AuditLine: new refused);
items!(mdm_api::backlog: Backlog);
methods!(mdm_api::backlog::Backlog: layers plus);
items!(mdm_api::calendar: Calendar DAY_S Weekdays Zone);
methods!(mdm_api::calendar::Calendar: has_retention has_schedule kept zone);
methods!(mdm_api::calendar::Weekdays: contain longest_gap_s names parse);
methods!(mdm_api::calendar::Zone: find local_s name time_s utc);
items!(mdm_api::capacity:
    Compress Compression DeviceCapacity ESTIMATE_LAYERS ESTIMATE_S Estimate PACK_AFTER_S PACK_AFTER_S_MAX Packed
    PoolCapacity
);
methods!(mdm_api::capacity::Compress: from_word word);
methods!(mdm_api::capacity::Estimate: ratio);
methods!(mdm_api::capacity::Packed: saved_bytes);
items!(mdm_api::command:
    AdminCommand Alert ClusterView CommandAnswer CommandResult DaemonCommand DeviceView Hardware MdmView NewAuthority
    NewSnapshot ObjectRef PoolRoom PresentedDevice Query QueryAnswer SdcView Severity StoragePoolView StoreVerdict
    SystemView ViewExtra VolumeMove VolumeUse
);
methods!(mdm_api::command::AdminCommand: footprint is_about_projects name role thick_if);
methods!(mdm_api::command::DaemonCommand: name);
methods!(mdm_api::command::DeviceView: health);
methods!(mdm_api::command::PoolRoom: used_bytes used_percent);
methods!(mdm_api::command::Severity: word);
methods!(mdm_api::command::StoragePoolView: data_room free_for_data used_by);
methods!(mdm_api::command::SystemView:
    allows careful_removal hosts_using is_muted muted_until_s own_project provisioned_bytes remedies share trash
    version_of
);
items!(mdm_api::comparison: Comparison ComparisonReport DIFFERENCES_MAX Difference);
items!(mdm_api::config: KeptCopy PgChange PgChangeKind PgConfig PgConfigExtra);
methods!(mdm_api::config::PgChangeKind: is_about_kept_copies);
methods!(mdm_api::config::PgConfig: check holders keep keeps keeps_newer names release);
items!(mdm_api::control:
    CONTROL_VERSION CONTROL_VERSION_MIN ControlMessage DeviceReport EmptiedBranches Heartbeat HeartbeatExtra JoinRole
    Joined LOG_RULES LOST_LAYERS_MAX LayerUse MdmAddress PACKED_SINCE_VERSION PathReport PeerRole Request RequestError
    Response ResyncReport TailReport TimeReport decode decode_within encode encode_small pack
);
methods!(mdm_api::control::PathReport: is_empty);
methods!(mdm_api::control::PeerRole: message_bytes_max);
methods!(mdm_api::control::Request: is_for is_of_replicator role since);
items!(mdm_api::copy_state: CopyState);
methods!(mdm_api::copy_state::CopyState: from_tail to_tail);
items!(mdm_api::disk: BLANK_DISKS_MAX BlankDisk DeviceGrowth DiskLabel);
methods!(mdm_api::disk::DiskLabel: is_empty new with_wwn);
items!(mdm_api::epoch: Nanos Version);
methods!(mdm_api::epoch::Nanos: ms_since next_of_every plus_ms);
items!(mdm_api::error: CommandError ErrorCode);
methods!(mdm_api::error::ErrorCode: number);
items!(mdm_api::event: Event EventFilter TestReport TestResult);
methods!(mdm_api::event::Event: state);
methods!(mdm_api::event::EventFilter: wants);
items!(mdm_api::feature: Feature);
methods!(mdm_api::feature::Feature: control_version is_missing_in log_rules);
items!(mdm_api::footprint: Footprint Subject Use);
methods!(mdm_api::footprint::Use: waits_for_snapshots);
items!(mdm_api::frame: FRAME_VERSION FRONT_BYTES FrameBounds FrameError FrameKind Front encode encode_front);
methods!(mdm_api::frame::Front: check_header decode);
items!(mdm_api::health: CheckError DiskHealth Media NEW_DEFECTS_MAX Verdict WORN_PERCENT);
methods!(mdm_api::health::DiskHealth: failure is_worn word);
methods!(mdm_api::health::Media: from_word is_ssd word);
items!(mdm_api::ids: Guid ParseIdError PgId);
items!(mdm_api::invite: Invited TOKEN_S TOKEN_S_MAX TOKEN_USES_MAX TokenOrder TokenView);
methods!(mdm_api::invite::Invited: uses);
items!(mdm_api::io:
    DeviceIo IoCount IoRate IoReport MinuteIo RATE_S REASON_BYTES_MAX REPORT_MS REPORT_UNSERVED_MAX REPORT_VOLUMES_MAX
    REPORT_WAITING_MAX RecentDeviceIo RecentIo UNREACHABLE_MAX UNSERVED_MAX Unserved VolumeIo WAITING_MS Waiting
);
methods!(mdm_api::io::DeviceIo: is_none since);
methods!(mdm_api::io::IoCount: count since);
methods!(mdm_api::io::Waiting: ended hangs);
items!(mdm_api::job:
    BACKUP_STORE_LABEL BACKUP_UNFINISHED_LABEL JobKind JobOrder JobState JobView OLD_MOVE_LABEL RESTORING_LABEL is_url
);
methods!(mdm_api::job::JobKind: word);
methods!(mdm_api::job::JobState: is_active word);
methods!(mdm_api::job::JobView: done_percent title);
items!(mdm_api::labels: FORMATTED_LABEL FORMAT_BEGUN FORMAT_DONE FORMAT_STATE_LABELS Label Values);
methods!(mdm_api::labels::Label: of);
items!(mdm_api::latency:
    Breakdown ClientTimes DiskTimes Explanation LatencyReport Part ReadWrite SERVED_VOLUMES_MAX ServerTimes
);
methods!(mdm_api::latency::DiskTimes: mean_us operations percentile_us);
methods!(mdm_api::latency::Part: key);
items!(mdm_api::launcher: Launcher VARIABLE);
methods!(mdm_api::launcher::Launcher: log parse start);
items!(mdm_api::limits:
    CERTIFICATE_S CLASSIC_GRANULE_BYTES COMPARISON_EVERY_S CONTROL_FRAME_BYTES_MAX DATA_HEADER_BYTES_MAX
    DATA_PAYLOAD_BYTES_MAX DEVICE_BYTES_MIN FOLLOW_KEEPALIVE_MS FOLLOW_SILENCE_MS FOLLOW_SILENCE_MS_MAX
    HANDSHAKE_BYTES_MAX LABELS_MAX LABEL_KEY_BYTES_MAX LABEL_VALUE_BYTES_MAX LOCK_NOTICE_S LOCK_S_MAX MAINTENANCE_S
    MAINTENANCE_S_MAX NAME_BYTES_MAX OBJECT_BYTES_MAX PAUSE_S PG_COUNT_DEFAULT PG_COUNT_MAX REHEARSAL_MS
    SDS_FRAME_BYTES_MAX TEXT_BYTES_MAX UNPACKED_BYTES_MAX VOLUME_BYTES_MAX VOLUME_GRANULE_BYTES
);
items!(mdm_api::map: ClusterMap MapDelta MapKey MapObject MapView OutOfStep);
methods!(mdm_api::map::ClusterMap:
    apply mapping mappings object objects rescued_at revision system to_delta transport upgrades_devices
);
methods!(mdm_api::map::MapObject: key);
items!(mdm_api::map_file: MapWrite Unreadable read);
methods!(mdm_api::map_file::MapWrite: replaces to_bytes);
items!(mdm_api::map_parts: Joiner Part Parts joined);
methods!(mdm_api::map_parts::Joiner: add finish);
methods!(mdm_api::map_parts::Part: message new);
items!(mdm_api::memory: MemoryReport REFUSED_PERCENT);
items!(mdm_api::model:
    AccessMode CSI_CLAIM_LABEL CSI_GROUP_LABEL CSI_IDENTITY_LABELS CSI_NAME_LABEL CSI_SNAPSHOT_LABEL DOCKER_NAME_LABEL
    Device DeviceState DomainKey FaultSet KEY_LABEL LIMIT_AS_IT_IS LOCK_LABEL Limits MOVE_LABEL Maintenance Mapping Mdm
    MdmRole NAME_LABELS Origin PoolExtra ProtectionDomain RebuildSpeed SERIES_KEEP_LABEL SERIES_LABEL Sdc SdcKind Sds
    StoragePool System Transport User UserRole Volume VolumeExtra WHEN_FULL_FAIL WHEN_FULL_LABEL source_label
);
methods!(mdm_api::model::Device: is_error_of_a_stall may_return);
methods!(mdm_api::model::RebuildSpeed: from_word word);
methods!(mdm_api::model::Sdc: host is_at kind);
methods!(mdm_api::model::Sds: addresses_for role_of);
methods!(mdm_api::model::StoragePool: rebuild_speed trash_keep_s);
methods!(mdm_api::model::System: upgrades_devices);
methods!(mdm_api::model::Transport: from_word word);
methods!(mdm_api::model::UserRole: includes manages);
methods!(mdm_api::model::Volume:
    identity is_incomplete is_lasting_snapshot is_read_only is_removed is_replica is_trashed key_root
    labels_before_removal locked_until needs_protection newest_layers reserves_space share shows snapshot_origin
);
methods!(mdm_api::model::VolumeExtra: of_copy);
items!(mdm_api::msgpack: Error append from_slice to_vec);
items!(mdm_api::mutants: Mutant);
items!(mdm_api::mute: MUTE_S_MAX Mute);
items!(mdm_api::name: check);
items!(mdm_api::nvme:
    ADDRESSES_MAX CONTROLLERS_PER_TARGET DISCOVERY_NQN DISCOVERY_PORT HostPath HostReport HostSecrets IpRole
    NO_MULTIPATH NQN_BYTES_MAX NSID_MAX NVME_PORT Namespace NvmeCommand NvmeHost NvmeView Opening Refusal Registrant
    Reservation ReservationAction ReservationType Rights Secret TARGETS_MAX Target TargetChange TargetCommand
    TargetReport TargetState TargetView VOLUMES_PER_HOST_MAX check_nqn nguid rank subsystem_nqn volume_of_nguid
);
methods!(mdm_api::nvme::HostPath: is_twin_of);
methods!(mdm_api::nvme::NvmeCommand: name);
methods!(mdm_api::nvme::NvmeView: is_empty target);
methods!(mdm_api::nvme::Reservation: after is_holder rights unregister);
methods!(mdm_api::nvme::ReservationType: from_number);
methods!(mdm_api::nvme::Secret: check);
methods!(mdm_api::nvme::Target: addresses listeners);
methods!(mdm_api::nvme::TargetState: word);
items!(mdm_api::password: BYTES_MAX CHARS_MIN PasswordError check from_file);
items!(mdm_api::placement: CHUNK_BYTES PLACEMENT_VERSION pg_index);
items!(mdm_api::places: Place PlacesOf);
items!(mdm_api::policy:
    CONTAINER_POLICY_LABELS EVERY_S_MAX EVERY_S_MIN KEEP_MAX LEVELS_MAX POLICY_BACKUP_LABEL POLICY_SNAPSHOT_LABEL Policy
    PolicyChange PolicySettings PolicyUpdate PolicyView named_policies policy_of_snapshot
);
methods!(mdm_api::policy::Policy: covers is_named_by);
methods!(mdm_api::policy::PolicyUpdate: apply basic changes_schedule);
items!(mdm_api::project: Amount BACKUP_PROJECT_LABEL NO_PROJECT ProjectView outside_project);
methods!(mdm_api::project::ProjectView: free_bytes usage_in_words);
items!(mdm_api::protection: BackupTimes Backups ERA_LABEL Gap IDENTITY_LABEL Identity LOSSES_LABEL Protection);
methods!(mdm_api::protection::Gap: words);
items!(mdm_api::recollection:
    CopyContent CopyReport LayerReport Led RESCUE_REVISIONS Recollection RecollectionExtra RescueNotes
);
methods!(mdm_api::recollection::RescueNotes: is_removed);
items!(mdm_api::recovery: Leftovers RecoveryCommand);
methods!(mdm_api::recovery::RecoveryCommand: name);
items!(mdm_api::release: DaemonVersion VERSION reported);
items!(mdm_api::remedy: Condition Remedy);
methods!(mdm_api::remedy::Remedy: command loses_data parts shown);
items!(mdm_api::removal: sort);
items!(mdm_api::replication:
    ADDRESSES_MAX AUTHORITY_BYTES_MAX BlockId Briefing Checkpoint Contact Content Cut CutId GROUPS_MAX Goal Group
    GroupChange GroupExtra GroupState GroupView KEEP_MAX LOST_BLOCKS_MAX Landing MEMBERS_MAX Member MemberInfo MemberKey
    Method Offer OfferedVolume PEERS_MAX PERIOD_S_MAX PERIOD_S_MIN Part Pause Peer PeerBriefing PeerView Position
    Progress Properties ReceivedVolume RecoveryPoint Replica ReplicaNotes ReplicationCommand ReplicationView
    ReplicatorCommand ReplicatorReport Role Seed SentVolume Settings SettingsChange Space Summary SummaryExtra Transfer
    TransferEvent TransferId TransferWork VolumePlan
);
methods!(mdm_api::replication::Group: cut cut_number failover_cut follower member newest_cut_with source uncopied);
methods!(mdm_api::replication::GroupState: word);
methods!(mdm_api::replication::ReplicationCommand: name);
methods!(mdm_api::replication::ReplicationView: is_empty peer);
methods!(mdm_api::replication::Role: is_open is_source is_target);
methods!(mdm_api::replication::Seed: new);
methods!(mdm_api::replication::Space: percent);
methods!(mdm_api::replication::Summary: has);
methods!(mdm_api::replication::TransferWork: mappings);
items!(mdm_api::roles: Actor Attempt Records VolumeRole busy check closed job_roles lock_role roles span store_of_base);
methods!(mdm_api::roles::Attempt: new);
items!(mdm_api::share:
    FormatStage LEASE_MS LEASE_WAIT_MS OWNED_MAX OwnedShare OwnerReport OwnerStage PORT SHARES_MAX Share
    ShareAssignments ShareCommand SharePeer ShareReport ShareRoute ShareUser ShareView USERS_MAX UsedShare
);
methods!(mdm_api::share::FormatStage: is_recorded record);
methods!(mdm_api::share::Share: active_user active_users);
methods!(mdm_api::share::SharePeer: holds);
methods!(mdm_api::share::ShareUser: access);
items!(mdm_api::slow: DiskLoad SlowMark SlowStage);
methods!(mdm_api::slow::DiskLoad: cost_us is_none since);
methods!(mdm_api::slow::SlowMark: is_clear is_set);
items!(mdm_api::space: Limit SHARE_UNITS_MIN UNIT_BYTES largest_share reserve);
methods!(mdm_api::space::Limit: free_units used_bytes);
items!(mdm_api::task:
    Assignments BackupTask BackupTaskExtra KEY_BYTES_MAX NOTES_MAX RunnerReport STORES_MAX TEXT_BYTES_MAX Task TaskEvent
    TaskId TaskProgress TaskVolume VolumeCopy Work
);
items!(mdm_api::text: capitalized milliseconds moment printable sentence size span steers);
items!(mdm_api::ticket:
    Credential Nonce TICKET_BYTES TICKET_VERSION Ticket TicketError bind_proof bound_proof client_proof equal keyed
    peer_proof server_proof
);
methods!(mdm_api::ticket::Credential: generation);
methods!(mdm_api::ticket::Ticket: bearer issue issue_to);
items!(mdm_api::timing: DEAD_AFTER_MS_MAX DeadAfterError SNAPSHOT_HELD_MS Timing);
methods!(mdm_api::timing::Timing: heard_within_ms read_grant_ms usable_lease_ms usable_ms with_dead_after_ms);
items!(mdm_api::trash: FULL_PERCENT KEEP_S_DEFAULT KEEP_S_MAX TrashCommand TrashView Trashed);
methods!(mdm_api::trash::Trashed: container_name);
items!(mdm_api::usage: BOUNDS_US BUCKETS IDLE_MS Latency ObjectUsage SYSTEM Totals Usage percentile_us);
methods!(mdm_api::usage::Latency: bucket count is_none plus since);
methods!(mdm_api::usage::Totals: of plus since);
items!(mdm_api::verbs:
    AccountChange Argument Call HostMaintenance Kind VERBS Values Verb find nouns parse_rate parse_size parse_span
);
methods!(mdm_api::verbs::AccountChange: command);
methods!(mdm_api::verbs::Kind: sample);
methods!(mdm_api::verbs::Values: check flag guid number object object_opt set size text text_opt texts);
methods!(mdm_api::verbs::Verb: compatible_arguments is_for);

items!(mdm_client:
    ClientError ConnectError Connection Connector FramedReader FramedWriter LOCK_TIMEOUT MdmClient Members SystemCache
    admission broadcast clock follow gate keep_certificate local lock_within resolve same_host serve_here socket tune
);
methods!(mdm_client::Connection: served_here);
methods!(mdm_client::Connector: connect identity new of_daemon reached_at role show);
methods!(mdm_client::MdmClient: request start token);
methods!(mdm_client::Members: add addresses all_addresses last_led leader led_by new or_at replace replace_addresses);
methods!(mdm_client::SystemCache: last last_of);
items!(mdm_client::admission: MustGo Stranger Strangers next_caller);
methods!(mdm_client::admission::Stranger: must_go stays);
methods!(mdm_client::admission::Strangers: enter may_log new);
items!(mdm_client::clock: now random random_id wall_s);
items!(mdm_client::gate: Gate);
methods!(mdm_client::gate::Gate: open pass);
items!(mdm_client::join: JoinError join);
items!(mdm_client::local: Access ListenError bind);
items!(mdm_client::managers: read);
items!(mdm_client::outage: OnceAMinute);
methods!(mdm_client::outage::OnceAMinute: is_due new);
items!(mdm_client::pki:
    Authority Facts Identity PkiError REPLICATOR_DNS Terms are_roots authority_in certificate_der certificate_pem
    certified client_config holds_until_s is_replicator is_replicator_of new_request number request_for role_dns
    server_config web_config
);
methods!(mdm_client::pki::Authority: create sign sign_for_names sign_replicator successor);
items!(mdm_client::resolve: connect);
items!(mdm_client::same_host: accept connect listen);
items!(mdm_client::socket: Reader Segments Writer reunite segments split);
methods!(mdm_client::socket::Reader: poll_read_vectored);
methods!(mdm_client::socket::Writer: hung_up room try_write);
items!(mdm_client::token: BadToken JoinToken);
methods!(mdm_client::token::JoinToken: parse to_text);
items!(mdm_client::trust: trusting);
items!(mdm_client::tunnel: Incoming Outgoing Peer Tunnel Tunnels);
methods!(mdm_client::tunnel::Incoming: poll_read read read_buf);
methods!(mdm_client::tunnel::Outgoing: left progress send);
methods!(mdm_client::tunnel::Tunnels: accept call);

items!(sds_api::block:
    AU_BLOCKS AU_BYTES BLOCK_BYTES BlockRange CHUNK_AUS CHUNK_BLOCKS CHUNK_BYTES ChunkId LayerKey LayerSet
);
methods!(sds_api::block::BlockRange: bytes count end first iter new overlaps touching);
methods!(sds_api::block::LayerSet: contains vtree);
items!(sds_api::blockmap: BLOCK_MAP_BYTES BlockMap);
methods!(sds_api::blockmap::BlockMap:
    contains count difference from_bytes in_segment insert insert_range intersection intersects is_empty is_within iter
    remove remove_range runs to_bytes touches_au union
);
items!(sds_api::branches: Branches);
methods!(sds_api::branches::Branches: seen_from);
items!(sds_api::buf: ALIGNMENT AlignedBuf HUGE_PAGE_BYTES POOL_BYTES_MAX aligned is_aligned trim_pool use_huge_blocks);
methods!(sds_api::buf::AlignedBuf: as_mut_ptr capacity copy_of freeze to_fill zeroed);
items!(sds_api::checksum: block_checksums crc32c crc32c_append first_mismatch);
items!(sds_api::client:
    CHANGED_CHUNKS_MAX CONNECTION_BYTES_MAX CONNECTION_REQUESTS_MAX Checksums ClientAnswer ClientError ClientOperation
    ClientReply ClientRequest RequestIdentity is_whole_blocks
);
methods!(sds_api::client::ClientOperation: held_bytes range);
methods!(sds_api::client::ClientReply: decode encode_header payload);
methods!(sds_api::client::ClientRequest: decode encode_header payload);
items!(sds_api::client_codec: CLIENT_BOUNDS CLIENT_HEADER_BYTES_MAX CLIENT_VERSION ClientDecodeError piece_checksums);
items!(sds_api::digest: Digest LayerDigest);
methods!(sds_api::digest::LayerDigest: agrees);
items!(sds_api::entry:
    ENTRY_HEADER_BYTES_MAX ENTRY_VERSION Entry EntryBody EntryDecodeError WriteIdentity get_identity get_layer get_pg
    get_range get_u16 get_u32 get_u64 get_u8 get_version put_identity put_layer put_pg put_range put_version
);
methods!(sds_api::entry::Entry: attach decode_header dropped encode_header layer payload payload_bytes);
items!(sds_api::id_table: IdTable);
items!(sds_api::listing: FamilyKey LAST_LAYER ListedFamily ListedLayer Page Query key_after);
methods!(sds_api::listing::ListedFamily: new);
methods!(sds_api::listing::ListedLayer: new);
items!(sds_api::lost: MARK is_lost is_sound);
items!(sds_api::merge: LayerMaps SPARSE_BLOCKS_MAX segment_space);
methods!(sds_api::merge::LayerMaps: hidden over units_freed units_taken);
items!(sds_api::open:
    BATCH_VERSION CAPACITY_VERSION COMPARISON_VERSION DIFFERENCES_VERSION LOCAL_READS_VERSION OPEN_BOUNDS OPEN_BYTES_MAX
    OPEN_TICKET_BYTES_MAX OPEN_VERSION OPEN_VERSION_MIN OpenDecodeError OpenMessage OpenRefusal PeerLink
    SMALL_LAYERS_VERSION TEXT_BYTES_MAX TRANSPORT_VERSION admit common_version
);
methods!(sds_api::open::OpenMessage: decode encode);
items!(sds_api::peer:
    BATCH_MESSAGES_MAX BlocksData CreditGrant EncodedPeer HISTORY_TERMS_MAX LAYERS_PER_MESSAGE_MAX LEASE_GROUPS_MAX
    LeaseMessage PEER_HEADER_BYTES_MAX PEER_PAYLOAD_BYTES_MAX PEER_VERSION PeerBatch PeerBody PeerDecodeError PeerFrame
    PeerMessage REPLICATE_ENTRIES_MAX ReadGrantKind ReadGrantMessage Tail TermStart
);
methods!(sds_api::peer::BlocksData: verify);
methods!(sds_api::peer::PeerBatch: decode encode_into has_header);
methods!(sds_api::peer::PeerBody: drop_extension is_extended);
methods!(sds_api::peer::PeerFrame: decode encode encode_into link);
items!(sds_api::pg_table: PgTable);
items!(sds_api::queue: FrameQueue);
methods!(sds_api::queue::FrameQueue: bytes is_empty seal);
items!(sds_api::seal: Broken SEAL_BYTES SealKeys Sealer Unsealer);
methods!(sds_api::seal::SealKeys: called caller of_client of_peers);
methods!(sds_api::seal::Unsealer: check);
items!(sds_api::store: LayerContent Request Token);
methods!(sds_api::store::LayerContent: block_count lost verify);

items!(sdc_api:
    BackupStore ENCRYPTED LINE_BYTES_MAX LocalAnswer LocalCopy LocalError LocalErrorCode LocalRequest LocalStatus
    LocalSystem LocalVolume MoveOrder SOCKET_DEFAULT
);
methods!(sdc_api::LocalVolume: is_share request_name);
items!(sdc_api::client: ask ask_here status_here);
items!(sdc_api::mounts: DeviceNumber Mount file_systems parse);
methods!(sdc_api::mounts::Mount: is_share_of share);
items!(sdc_api::share: OWNER_MECHANISM REQUEST_PREFIX USER_MECHANISM mount_name parse_mount_name request_name);
items!(sdc_api::uri: nbd_unix parse_nbd_unix);

items!(sdc_client::bucket: BURST_MS Bucket Turn);
methods!(sdc_client::bucket::Bucket: enter go is_open leave new set wakes_at);
items!(sdc_client::cipher: HEADER_BYTES HeaderError SOURCE_BYTES_MIN TooShort VolumeCipher is_header);
methods!(sdc_client::cipher::VolumeCipher: decrypt encrypt header new recognise);
items!(sdc_client::io: IoError IoId IoOutput IoRequest);
methods!(sdc_client::io::IoRequest: changes payload_bytes range);
items!(sdc_client::limits:
    BACKOFF_MS_MAX BACKOFF_MS_MIN BYTES_MAX CHANGED_WINDOW_CHUNKS DAMAGED_ANSWERS_MAX IO_BYTES_MAX LOCAL_AGAIN_MS
    LOCAL_LOAD_BYTES LOCAL_LOAD_MAX LOCAL_SILENCE_MS NO_SPACE_BACKOFF_MS NO_SPACE_CERTAIN_MS OPERATIONS_MAX
    OUT_OF_RANGE_MS_MAX PIECES_PER_OPERATION_MAX REQUEST_WINDOW RESEND_DOUBLINGS_MAX RESEND_MS SILENCE_CHECK_MS
    SILENCE_DOUBLINGS_MAX SILENCE_MS STATUS_BYTES_MAX
);
items!(sdc_client::order: Order);
methods!(sdc_client::order::Order: dependents enter leave oldest);
items!(sdc_client::route: Geometry Route access newest route secondaries);
methods!(sdc_client::route::Geometry: of pg);
items!(sdc_client::runner: BUSY_REPORT_MS IDLE_REPORT_MS Runner RunnerAction);
methods!(sdc_client::runner::Runner: assign ended is_busy);
items!(sdc_client::runtime: Answer ChangedBlocks Client Cluster OpenError Opening Pause Volume VolumeState now);
methods!(sdc_client::runtime::ChangedBlocks: bytes drain set_bytes_max take);
methods!(sdc_client::runtime::Client: open open_for requests start start_on start_together take_times waiting);
methods!(sdc_client::runtime::Pause: read);
methods!(sdc_client::runtime::Volume:
    access compare_write differences flush generation id note_changes pause read size_bytes stats status submit waiting
    watch write zero
);
items!(sdc_client::runtime::framed: FrameReader FrameWriter Stream);
methods!(sdc_client::runtime::framed::FrameReader: header poll_frame unseal);
methods!(sdc_client::runtime::framed::FrameWriter: frames is_empty poll_flush seal);
items!(sdc_client::session: Action Event Identity NoSpacePolicy Policy Session TrimMethod WaitingReports);
methods!(sdc_client::session::Session:
    access failed identity index_of last_tag new next_deadline open_on operation_count pool set_server_version
    set_trim_method size_bytes snap_seq stats step take_times waiting
);
methods!(sdc_client::session::WaitingReports: reports);
items!(sdc_client::share: DRAIN_MS Owner OwnerAction OwnerEvent REPORT_MS);
methods!(sdc_client::share::Owner: lease new report share step);
items!(sdc_client::split: Part first_part part_count);
items!(sdc_client::stats: Stats);

items!(sdc_nbd::attach: Adopted AttachConfig AttachError Attached Attacher Mechanism Pace VolumeSpec WriteCache probe);
methods!(sdc_nbd::attach::Attacher:
    adopt attach bound detach grow keep_connected list lost mechanism new rename resize take_away with_cache
    with_mechanism
);
methods!(sdc_nbd::attach::Mechanism: name);
items!(sdc_nbd::attach::links: Links file_name);
methods!(sdc_nbd::attach::links::Links: create id_path leading_to name_path of_system remove remove_stale);
items!(sdc_nbd::attach::netlink: DeadLink DeadLinks DeviceStatus Nbd TIMEOUT_S);
methods!(sdc_nbd::attach::netlink::DeadLinks: next open);
methods!(sdc_nbd::attach::netlink::Nbd: connect disconnect open reconfigure resize status);
items!(sdc_nbd::attach::state: Mechanism Record Records);
methods!(sdc_nbd::attach::state::Mechanism: name);
methods!(sdc_nbd::attach::state::Record: attached identity identity_prefix);
methods!(sdc_nbd::attach::state::Records: all find get open put remove);
items!(sdc_nbd::attach::users: claim users);
items!(sdc_nbd::client: Client ClientError ExportInfo query);
methods!(sdc_nbd::client::Client: command connect info into_stream read set_timeout write);
items!(sdc_nbd::export: Export ExportError Exports Extent MINIMUM_BLOCK PREFERRED_BLOCK Piece Zeroing);
methods!(sdc_nbd::export::Piece: length);
items!(sdc_nbd::grant: Grants);
items!(sdc_nbd::hold: main);
items!(sdc_nbd::limits:
    GUARANTEED_REQUEST Limits MAX_CONTEXTS MAX_DISCARDED_OPTION MAX_DISCARDED_PAYLOAD MAX_EXTENTS MAX_NAME MAX_OPTION
    MAX_OPTION_COUNT MAX_PAYLOAD REQUEST_OVERHEAD STALL_BYTES VANISHED_GRACE
);
methods!(sdc_nbd::limits::Limits: at_least_workable);
items!(sdc_nbd::listen: Access ListenError Listener);
methods!(sdc_nbd::listen::Listener: bind path);
items!(sdc_nbd::negotiate: HandshakeError transmission_flags);
items!(sdc_nbd::network: NetworkError NetworkListener TlsFiles);
methods!(sdc_nbd::network::NetworkListener: bind granting local_address);
methods!(sdc_nbd::network::TlsFiles: check);
items!(sdc_nbd::serve: ConnectionError ConnectionInfo Ending Server);
items!(sdc_nbd::survey: Run Survey);
methods!(sdc_nbd::survey::Survey: ask connect size_bytes);
items!(sdc_nbd::wire:
    BadMagic CHUNK_MAGIC Command EXTENDED_REPLY_MAGIC EXTENDED_REQUEST_BYTES EXTENDED_REQUEST_MAGIC Headers MAGIC
    OPTION_MAGIC OPTION_REPLY_MAGIC REQUEST_BYTES REQUEST_MAGIC Reader Request SIMPLE_REPLY_BYTES SIMPLE_REPLY_MAGIC
    block_status_reply chunk_header error_number error_reply simple_reply success_reply
);
methods!(sdc_nbd::wire::Command: from_wire);
methods!(sdc_nbd::wire::Headers: request_bytes);
methods!(sdc_nbd::wire::Request: decode encode);
items!(sdc_nbd::wire::chunk: BLOCK_STATUS BLOCK_STATUS_EXT ERROR FLAG_DONE NONE OFFSET_DATA OFFSET_HOLE);
items!(sdc_nbd::wire::command_flags: DF FAST_ZERO FUA NO_HOLE PAYLOAD_LEN REQ_ONE);
items!(sdc_nbd::wire::errno: INVAL IO NOMEM NOSPC NOTSUP OVERFLOW PERM SHUTDOWN);
items!(sdc_nbd::wire::flags: CACHE CAN_MULTI_CONN DF FAST_ZERO FLUSH FUA HAS_FLAGS READ_ONLY TRIM WRITE_ZEROES);
items!(sdc_nbd::wire::option:
    BASE_ALLOCATION BASE_ALLOCATION_ID DIFFERENCES DIFFERENCES_ID FIXED_NEWSTYLE InfoRequest MetaRequest NO_ZEROES
    OptionHead ReplyHead greeting info_block_size info_export name push_reply
);
methods!(sdc_nbd::wire::option::InfoRequest: decode encode);
methods!(sdc_nbd::wire::option::MetaRequest: decode encode lists sets);
methods!(sdc_nbd::wire::option::OptionHead: decode encode);
methods!(sdc_nbd::wire::option::ReplyHead: decode);
items!(sdc_nbd::wire::option::code:
    ABORT EXPORT_NAME EXTENDED_HEADERS GO INFO LIST LIST_META_CONTEXT SET_META_CONTEXT STARTTLS STRUCTURED_REPLY
);
items!(sdc_nbd::wire::option::info: BLOCK_SIZE EXPORT NAME);
items!(sdc_nbd::wire::option::reply:
    ACK ERR_EXT_HEADER_REQD ERR_INVALID ERR_POLICY ERR_TLS_REQD ERR_TOO_BIG ERR_UNKNOWN ERR_UNSUP INFO META_CONTEXT
    SERVER
);

items!(sdc_volume::content: Content UnlockError);
methods!(sdc_volume::content::Content: differences encrypted flush plain read size_bytes status volume write zero);
items!(sdc_volume::copy: CopyLoop Progress);
methods!(sdc_volume::copy::Progress: add note notes);
items!(sdc_volume::data_thread: DataThread DataThreads THREADS_MAX default_count);
methods!(sdc_volume::data_thread::DataThreads: clients least_used requests start start_with);
items!(sdc_volume::host: Host);
methods!(sdc_volume::host::Host: connect new wait_for_volume);
items!(sdc_volume::identity: Membership guid join join_as prepare);
methods!(sdc_volume::identity::Membership: keep load save);
items!(sdc_volume::keys: CommandFailed Encryption read_file);
methods!(sdc_volume::keys::Encryption: all_key_names check cipher follows_labels key_names unusable_files);
items!(sdc_volume::limiter: Limiter);
methods!(sdc_volume::limiter::Limiter: admit new set);
items!(sdc_volume::link: IoReports Reasons SystemLink);
methods!(sdc_volume::link::IoReports: metrics new take);
methods!(sdc_volume::link::SystemLink:
    ask ask_once connect connect_or_at identity keep_present move_volumes register report_io report_task report_waiting
    tasks with_view
);
items!(sdc_volume::mapping: Frontend MappedVolume OpenFailure Session SessionEnd mapping_of);
methods!(sdc_volume::mapping::MappedVolume: current ended new open open_stored);
methods!(sdc_volume::mapping::OpenFailure: is_lasting);
methods!(sdc_volume::mapping::Session: changed name volume);
items!(sdc_volume::metrics: IoMetrics IoTimer Metrics);
methods!(sdc_volume::metrics::IoMetrics: forget read write);
methods!(sdc_volume::metrics::Metrics: io latencies new of_volume take_limited_us text);
items!(sdc_volume::moving: MoveError VolumePair copy_and_pause status_ranges);
methods!(sdc_volume::moving::VolumePair: copy);
items!(sdc_volume::volume: OpenVolume is_copy policy);
methods!(sdc_volume::volume::OpenVolume:
    allocation compare_write differences flush is_copy is_read_only is_related new policy prefetch read runtime
    set_limits set_tree size_bytes stored trim write write_zeros zero
);

items!(sdc: content data_thread identity keys limiter link metrics);
items!(sdc::access: Group mode);
methods!(sdc::access::Group: number);
items!(sdc::adopted: Adopted Left);
methods!(sdc::adopted::Adopted: found strays take);
items!(sdc::cgroup: is_name join);
items!(sdc::check: check);
items!(sdc::config: AttachPolicy Config NbdNetwork);
methods!(sdc::config::Config: attaches load run_directory);
methods!(sdc::config::NbdNetwork: is_open_to_the_system);
items!(sdc::content: Content UnlockError);
methods!(sdc::content::Content: differences encrypted flush plain read size_bytes status volume write zero);
items!(sdc::data_thread: DataThread DataThreads THREADS_MAX default_count);
methods!(sdc::data_thread::DataThreads: clients least_used requests start start_with);
items!(sdc::export: VolumeExport is_copy policy);
methods!(sdc::export::VolumeExport: is_related is_served new policy set_limits set_tree volume);
items!(sdc::identity: Membership guid join join_as prepare);
methods!(sdc::identity::Membership: keep load save);
items!(sdc::jobs: run);
items!(sdc::jobs::stores: StoreConfig);
items!(sdc::keys: CommandFailed Encryption read_file);
methods!(sdc::keys::Encryption: all_key_names check cipher follows_labels key_names unusable_files);
items!(sdc::limiter: Limiter);
methods!(sdc::limiter::Limiter: admit new set);
items!(sdc::link: IoReports Reasons SystemLink);
methods!(sdc::link::IoReports: metrics new take);
methods!(sdc::link::SystemLink:
    ask ask_once connect connect_or_at identity keep_present move_volumes register report_io report_task report_waiting
    tasks with_view
);
items!(sdc::local: listen serve);
items!(sdc::manager: Manager);
methods!(sdc::manager::Manager:
    answer asked attacher data_threads device encryption follow forget has_left link metrics nbd_socket new refuse
    rename sdc serve server set_device set_problem take_unwanted takes_fence unserve unserved volume wants_device
);
items!(sdc::metrics: IoMetrics IoTimer Metrics);
methods!(sdc::metrics::IoMetrics: forget read write);
methods!(sdc::metrics::Metrics: io latencies new of_volume take_limited_us text);
items!(sdc::mover: Mover);
methods!(sdc::mover::Mover: answer);
items!(sdc::run: run);
items!(sdc::scini: start);
items!(sdc::shares::server: main);
items!(sdc::table: Refusal Slot Table);
methods!(sdc::table::Table: announce changes has_map lock);
items!(sdc::volume_task: mapped run);
