//! The public items of release 0.2.0 by name: the data client's crates and those that their signatures use.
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

items!(mdm_api::advice: Advice Finding Healing Plan Question);
items!(mdm_api::audit: AuditFilter AuditLine AuditObject By clip);
methods!(mdm_api::audit::AuditFilter: wants);
methods!(mdm_api::audit::AuditLine: new refused);
items!(mdm_api::command:
    AdminCommand Alert ClusterView CommandAnswer CommandResult DaemonCommand DeviceView MdmView NewAuthority NewSnapshot
    ObjectRef PoolRoom PresentedDevice Query QueryAnswer SdcView Severity StoragePoolView StoreVerdict SystemView
    VolumeMove VolumeUse
);
methods!(mdm_api::command::PoolRoom: used_bytes used_percent);
methods!(mdm_api::command::Severity: word);
methods!(mdm_api::command::StoragePoolView: data_room free_for_data used_by);
methods!(mdm_api::command::SystemView: provisioned_bytes version_of);
items!(mdm_api::comparison: Comparison ComparisonReport DIFFERENCES_MAX Difference);
items!(mdm_api::config: PgChange PgChangeKind PgConfig);
methods!(mdm_api::config::PgConfig: check names);
items!(mdm_api::control:
    CONTROL_VERSION CONTROL_VERSION_MIN ControlMessage DeviceReport Heartbeat JoinRole Joined LOG_RULES LayerUse
    MdmAddress PACKED_SINCE_VERSION PeerRole Request RequestError Response ResyncReport TailReport TimeReport decode
    decode_within encode encode_small pack
);
methods!(mdm_api::control::PeerRole: message_bytes_max);
methods!(mdm_api::control::Request: since);
items!(mdm_api::copy_state: CopyState);
methods!(mdm_api::copy_state::CopyState: from_tail to_tail);
items!(mdm_api::disk: BLANK_DISKS_MAX BlankDisk DiskLabel);
methods!(mdm_api::disk::DiskLabel: is_empty new);
items!(mdm_api::epoch: Nanos Version);
methods!(mdm_api::epoch::Nanos: ms_since next_of_every plus_ms);
items!(mdm_api::error: CommandError ErrorCode);
methods!(mdm_api::error::ErrorCode: number);
items!(mdm_api::event: Event EventFilter);
methods!(mdm_api::event::Event: state);
methods!(mdm_api::event::EventFilter: wants);
items!(mdm_api::frame: FRAME_VERSION FRONT_BYTES FrameBounds FrameError FrameKind Front encode encode_front);
methods!(mdm_api::frame::Front: check_header decode);
items!(mdm_api::ids: Guid ParseIdError PgId);
items!(mdm_api::invite: Invited TOKEN_S TOKEN_S_MAX TOKEN_USES_MAX TokenOrder TokenView);
methods!(mdm_api::invite::Invited: uses);
items!(mdm_api::io:
    DeviceIo IoCount IoRate IoReport MinuteIo RATE_S REASON_BYTES_MAX REPORT_MS REPORT_UNSERVED_MAX REPORT_VOLUMES_MAX
    RecentDeviceIo RecentIo UNSERVED_MAX Unserved VolumeIo
);
methods!(mdm_api::io::DeviceIo: is_none since);
methods!(mdm_api::io::IoCount: count since);
items!(mdm_api::limits:
    CERTIFICATE_S CLASSIC_GRANULE_BYTES COMPARISON_EVERY_S CONTROL_FRAME_BYTES_MAX DATA_HEADER_BYTES_MAX
    DATA_PAYLOAD_BYTES_MAX DEVICE_BYTES_MIN FOLLOW_KEEPALIVE_MS FOLLOW_SILENCE_MS FOLLOW_SILENCE_MS_MAX
    HANDSHAKE_BYTES_MAX LABELS_MAX LABEL_KEY_BYTES_MAX LABEL_VALUE_BYTES_MAX LOCK_NOTICE_S LOCK_S_MAX MAINTENANCE_S
    MAINTENANCE_S_MAX NAME_BYTES_MAX OBJECT_BYTES_MAX PAUSE_S PG_COUNT_DEFAULT PG_COUNT_MAX REHEARSAL_MS
    SDS_FRAME_BYTES_MAX TEXT_BYTES_MAX UNPACKED_BYTES_MAX VOLUME_BYTES_MAX VOLUME_GRANULE_BYTES
);
items!(mdm_api::map: ClusterMap MapDelta MapKey MapObject MapView OutOfStep);
methods!(mdm_api::map::ClusterMap: apply mapping mappings objects revision system transport);
methods!(mdm_api::map::MapObject: key);
items!(mdm_api::map_parts: Joiner Part Parts joined);
methods!(mdm_api::map_parts::Joiner: add finish);
methods!(mdm_api::map_parts::Part: message new);
items!(mdm_api::model:
    AccessMode CSI_CLAIM_LABEL CSI_GROUP_LABEL CSI_IDENTITY_LABELS CSI_NAME_LABEL CSI_SNAPSHOT_LABEL DOCKER_NAME_LABEL
    Device DeviceState DomainKey FaultSet KEY_LABEL LIMIT_AS_IT_IS LOCK_LABEL Limits MOVE_LABEL Maintenance Mapping Mdm
    MdmRole Origin ProtectionDomain RebuildSpeed SERIES_KEEP_LABEL SERIES_LABEL Sdc Sds StoragePool System Transport
    User UserRole Volume WHEN_FULL_FAIL WHEN_FULL_LABEL
);
methods!(mdm_api::model::Device: is_error_of_a_stall may_return);
methods!(mdm_api::model::RebuildSpeed: from_word word);
methods!(mdm_api::model::Sdc: host is_at);
methods!(mdm_api::model::StoragePool: rebuild_speed);
methods!(mdm_api::model::Transport: from_word word);
methods!(mdm_api::model::Volume: is_incomplete is_read_only key_root locked_until newest_layers shows snapshot_origin);
items!(mdm_api::msgpack: Error append from_slice to_vec);
items!(mdm_api::mutants: Mutant);
items!(mdm_api::name: check);
items!(mdm_api::password: BYTES_MAX CHARS_MIN PasswordError check from_file);
items!(mdm_api::placement: CHUNK_BYTES PLACEMENT_VERSION pg_index);
items!(mdm_api::places: Place PlacesOf);
items!(mdm_api::recollection: CopyContent CopyReport Led Recollection);
items!(mdm_api::release: DaemonVersion VERSION reported);
items!(mdm_api::removal: sort);
items!(mdm_api::text: size span steers);
items!(mdm_api::ticket:
    Credential Nonce TICKET_BYTES TICKET_VERSION Ticket TicketError bind_proof bound_proof client_proof equal keyed
    peer_proof server_proof
);
methods!(mdm_api::ticket::Credential: generation);
methods!(mdm_api::ticket::Ticket: issue);
items!(mdm_api::timing: SNAPSHOT_HELD_MS Timing);
methods!(mdm_api::timing::Timing: read_grant_ms usable_lease_ms usable_ms);
items!(mdm_api::usage: BUCKETS IDLE_MS Latency ObjectUsage SYSTEM Totals Usage percentile_us);
methods!(mdm_api::usage::Latency: bucket count is_none plus since);
methods!(mdm_api::usage::Totals: of plus since);
items!(mdm_api::verbs:
    AccountChange Argument Call HostMaintenance Kind VERBS Values Verb find nouns parse_size parse_span
);
methods!(mdm_api::verbs::Kind: sample);
methods!(mdm_api::verbs::Values: check flag guid number object object_opt set size text text_opt texts);

items!(mdm_client:
    ClientError ConnectError Connection Connector FramedReader FramedWriter LOCK_TIMEOUT MdmClient Members SystemCache
    follow keep_certificate lock_within serve_here tune
);
methods!(mdm_client::Connection: served_here);
methods!(mdm_client::Connector: connect identity new of_daemon reached_at role show);
methods!(mdm_client::MdmClient: request start token);
methods!(mdm_client::Members: add addresses last_led leader led_by new or_at replace replace_addresses);
methods!(mdm_client::SystemCache: last);
items!(mdm_client::admission: MustGo Stranger Strangers next_caller);
methods!(mdm_client::admission::Stranger: must_go stays);
methods!(mdm_client::admission::Strangers: enter may_log new);
items!(mdm_client::clock: now random random_id wall_s);
items!(mdm_client::gate: Gate);
methods!(mdm_client::gate::Gate: open pass);
items!(mdm_client::join: JoinError join);
items!(mdm_client::local: Access ListenError bind);
items!(mdm_client::managers: read);
items!(mdm_client::pki:
    Authority Facts Identity PkiError Terms certificate_der certificate_pem certified client_config holds_until_s
    new_request number request_for role_dns server_config web_config
);
methods!(mdm_client::pki::Authority: create sign sign_for_names successor);
items!(mdm_client::resolve: connect);
items!(mdm_client::same_host: accept connect listen);
items!(mdm_client::socket: Reader Writer reunite split);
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
    contains count difference from_bytes insert insert_range intersection intersects is_empty is_within iter remove
    remove_range runs to_bytes touches_au union
);
items!(sds_api::branches: Branches);
methods!(sds_api::branches::Branches: seen_from);
items!(sds_api::buf: ALIGNMENT AlignedBuf POOL_BYTES_MAX aligned is_aligned trim_pool);
methods!(sds_api::buf::AlignedBuf: as_mut_ptr capacity copy_of freeze to_fill zeroed);
items!(sds_api::checksum: block_checksums crc32c crc32c_append first_mismatch);
items!(sds_api::client: Checksums ClientAnswer ClientError ClientOperation ClientReply ClientRequest RequestIdentity);
items!(sds_api::client_codec: CLIENT_BOUNDS CLIENT_HEADER_BYTES_MAX CLIENT_VERSION ClientDecodeError piece_checksums);
items!(sds_api::digest: Digest LayerDigest);
methods!(sds_api::digest::LayerDigest: agrees);
items!(sds_api::entry:
    ENTRY_HEADER_BYTES_MAX ENTRY_VERSION Entry EntryBody EntryDecodeError WriteIdentity get_identity get_layer get_pg
    get_range get_u16 get_u32 get_u64 get_u8 get_version put_identity put_layer put_pg put_range put_version
);
methods!(sds_api::entry::Entry: attach decode_header encode_header layer payload payload_bytes);
items!(sds_api::lost: MARK is_lost is_sound);
items!(sds_api::open:
    COMPARISON_VERSION DIFFERENCES_VERSION LOCAL_READS_VERSION OPEN_BOUNDS OPEN_BYTES_MAX OPEN_TICKET_BYTES_MAX
    OPEN_VERSION OPEN_VERSION_MIN OpenDecodeError OpenMessage OpenRefusal PeerLink TEXT_BYTES_MAX TRANSPORT_VERSION
    admit common_version
);
methods!(sds_api::open::OpenMessage: decode encode);
items!(sds_api::peer:
    BlocksData CreditGrant EncodedPeer HISTORY_TERMS_MAX LAYERS_PER_MESSAGE_MAX LEASE_GROUPS_MAX LeaseMessage
    PEER_HEADER_BYTES_MAX PEER_PAYLOAD_BYTES_MAX PEER_VERSION PeerBody PeerDecodeError PeerFrame PeerMessage
    REPLICATE_ENTRIES_MAX ReadGrantKind ReadGrantMessage Tail TermStart
);
methods!(sds_api::peer::BlocksData: verify);
methods!(sds_api::peer::PeerFrame: decode encode);
items!(sds_api::queue: FrameQueue);
methods!(sds_api::queue::FrameQueue: bytes is_empty seal);
items!(sds_api::seal: Broken SEAL_BYTES SealKeys Sealer Unsealer);
methods!(sds_api::seal::SealKeys: called caller of_client of_peers);
methods!(sds_api::seal::Unsealer: check);
items!(sds_api::store: LayerContent Request Token);
methods!(sds_api::store::LayerContent: block_count lost verify);

items!(sdc_api:
    ENCRYPTED LINE_BYTES_MAX LocalAnswer LocalCopy LocalError LocalErrorCode LocalRequest LocalStatus LocalSystem
    LocalVolume MoveOrder SOCKET_DEFAULT
);
items!(sdc_api::client: ask ask_here status_here);
items!(sdc_api::mounts: DeviceNumber Mount file_systems parse);
items!(sdc_api::uri: nbd_unix parse_nbd_unix);

items!(sdc_client::bucket: BURST_MS Bucket Turn);
methods!(sdc_client::bucket::Bucket: enter go is_open leave new set wakes_at);
items!(sdc_client::cipher: HEADER_BYTES HeaderError SOURCE_BYTES_MIN TooShort VolumeCipher);
methods!(sdc_client::cipher::VolumeCipher: decrypt encrypt header new recognise);
items!(sdc_client::io: IoError IoId IoOutput IoRequest);
methods!(sdc_client::io::IoRequest: changes payload_bytes range);
items!(sdc_client::limits:
    BACKOFF_MS_MAX BACKOFF_MS_MIN BYTES_MAX DAMAGED_ANSWERS_MAX IO_BYTES_MAX LOCAL_AGAIN_MS LOCAL_LOAD_BYTES
    LOCAL_LOAD_MAX LOCAL_SILENCE_MS NO_SPACE_BACKOFF_MS NO_SPACE_CERTAIN_MS OPERATIONS_MAX OUT_OF_RANGE_MS_MAX
    PIECES_PER_OPERATION_MAX REQUEST_WINDOW RESEND_DOUBLINGS_MAX RESEND_MS SILENCE_CHECK_MS SILENCE_DOUBLINGS_MAX
    SILENCE_MS STATUS_BYTES_MAX
);
items!(sdc_client::order: Order);
methods!(sdc_client::order::Order: enter leave oldest);
items!(sdc_client::route: Geometry Route access newest route secondaries);
methods!(sdc_client::route::Geometry: of pg);
items!(sdc_client::session: Action Event Identity NoSpacePolicy Policy Session);
methods!(sdc_client::session::Session:
    access failed identity index_of last_tag new next_deadline open_on operation_count pool size_bytes snap_seq stats
    step
);
items!(sdc_client::split: Part first_part part_count);
items!(sdc_client::stats: Stats);
items!(sdc_client::runtime: Answer ChangedBlocks Client Cluster OpenError Opening Pause Volume VolumeState now);
methods!(sdc_client::runtime::ChangedBlocks: bytes set_bytes_max take);
methods!(sdc_client::runtime::Client: open requests start start_on start_together);
methods!(sdc_client::runtime::Pause: read);
methods!(sdc_client::runtime::Volume:
    access differences flush generation id note_changes pause read size_bytes stats status watch write zero
);
items!(sdc_client::runtime::framed: FrameReader FrameWriter Stream);
methods!(sdc_client::runtime::framed::FrameReader: header poll_frame unseal);
methods!(sdc_client::runtime::framed::FrameWriter: frames is_empty poll_flush seal);

items!(sdc_nbd::attach: Adopted AttachConfig AttachError Attached Attacher Mechanism Pace VolumeSpec probe);
methods!(sdc_nbd::attach::Attacher:
    adopt attach bound detach grow keep_connected list lost mechanism new rename resize take_away with_mechanism
);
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
items!(sdc_nbd::wire::option:
    BASE_ALLOCATION BASE_ALLOCATION_ID DIFFERENCES DIFFERENCES_ID FIXED_NEWSTYLE InfoRequest MetaRequest NO_ZEROES
    OptionHead ReplyHead greeting info_block_size info_export name push_reply
);
methods!(sdc_nbd::wire::option::InfoRequest: decode encode);
methods!(sdc_nbd::wire::option::MetaRequest: decode encode lists sets);
methods!(sdc_nbd::wire::option::OptionHead: decode encode);
methods!(sdc_nbd::wire::option::ReplyHead: decode);

items!(sdc::access: Group mode);
methods!(sdc::access::Group: number);
items!(sdc::adopted: Adopted Left);
methods!(sdc::adopted::Adopted: found strays take);
items!(sdc::config: AttachPolicy Config NbdNetwork);
methods!(sdc::config::Config: attaches load run_directory);
methods!(sdc::config::NbdNetwork: is_open_to_the_system);
items!(sdc::content: Content UnlockError);
methods!(sdc::content::Content: differences encrypted flush plain read size_bytes status volume write zero);
items!(sdc::data_thread: DataThread DataThreads THREADS_MAX);
methods!(sdc::data_thread::DataThreads: least_used requests start start_with);
items!(sdc::export: VolumeExport is_copy policy);
methods!(sdc::export::VolumeExport: is_related is_served new policy set_limits set_tree volume);
items!(sdc::identity: Membership guid join prepare);
methods!(sdc::identity::Membership: keep load save);
items!(sdc::keys: CommandFailed Encryption);
methods!(sdc::keys::Encryption: check cipher);
items!(sdc::limiter: Limiter);
methods!(sdc::limiter::Limiter: admit new set);
items!(sdc::link: Reasons SystemLink);
methods!(sdc::link::SystemLink: connect connect_or_at keep_present move_volumes register);
items!(sdc::local: listen serve);
items!(sdc::manager: Manager);
methods!(sdc::manager::Manager:
    answer asked attacher data_threads device encryption follow forget has_left link metrics nbd_socket new refuse
    rename sdc serve server set_device set_problem take_unwanted takes_fence unserve unserved volume wants_device
);
items!(sdc::metrics: IoMetrics IoTimer Metrics);
methods!(sdc::metrics::IoMetrics: forget read write);
methods!(sdc::metrics::Metrics: io latencies new of_volume text);
items!(sdc::mover: Mover);
methods!(sdc::mover::Mover: answer);
items!(sdc::run: run);
items!(sdc::scini: start);
items!(sdc::table: Refusal Slot Table);
methods!(sdc::table::Table: announce changes has_map lock);
items!(sdc::volume_task: mapped run);
