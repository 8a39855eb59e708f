//! The names by which the daemon finds maps and programs.

/// Names of the maps in the object, which are their file names where they are pinned, too.
///
/// Three have the names under which every release has pinned them, so that an upgrade finds them.
pub mod maps {
    /// Published ports.
    pub const FRONTENDS: &str = "FRONTENDS";
    /// The node's own addresses; the value is zero, or [`SERVES`](crate::abi::SERVES) and bits of
    /// [`LEFT_TO_HOST`](crate::abi::LEFT_TO_HOST). Also the cluster's
    /// [floating IPs](crate::abi::FLOATING).
    pub const ADDRESSES: &str = "ADDRESSES";
    /// Their [links](crate::abi::AddressLink).
    pub const ADDRESS_LINKS: &str = "ADDRESS_LINKS";
    /// Source addresses of tasks' egress flows, by interface index.
    pub const UPLINKS: &str = "UPLINKS";
    /// Clients of restricted services, by network; the value is 1.
    pub const ALLOWED: &str = "ALLOWED";
    /// Clients that are denied, by network; the value is 1.
    pub const DENIED: &str = "DENIED";
    /// In front of a long deny list; see [`deny_bitmap`](crate::lb::deny_bitmap).
    pub const DENY_BITMAP: &str = "DENY_BITMAP";
    /// Ports that are published on one address.
    pub const BOUND: &str = "BOUND";
    /// The packet that is being screened, per CPU.
    pub const ARRIVAL: &str = "ARRIVAL";
    /// Rate limits by service.
    pub const LIMITS: &str = "LIMITS";
    /// Rates of clients.
    pub const RATE_CELLS: &str = "RATE_CELLS";
    /// Rings by service.
    pub const RINGS: &str = "RINGS";
    /// Big services' rings, by service.
    pub const BIG_RINGS: &str = "BIG_RINGS";
    /// Backends by number.
    pub const BACKENDS: &str = "BACKENDS";
    /// Nodes by number.
    pub const NODES: &str = "NODES";
    /// Node numbers by data-path address.
    pub const NODE_NUMBERS: &str = "NODE_NUMBERS";
    /// Node numbers by [`node_hint`](crate::abi::node_hint) of their addresses, or 0.
    pub const NODE_HINTS: &str = "NODE_HINTS";
    /// By outer source port, the millisecond until which a flow's packets take the VXLAN device,
    /// or 0.
    pub const SLOW_PATHS: &str = "DETOURS";
    /// Next hops towards clients, per CPU.
    pub const NEXT_HOPS: &str = "NEXT_HOPS";
    /// Local tasks by MAC.
    pub const ENDPOINTS: &str = "ENDPOINTS";
    /// What the addresses of overlay networks stand for.
    pub const PEERS: &str = "PEERS";
    /// The sets of the [flow table](crate::conntrack::table).
    pub const FLOW_SETS: &str = "FLOW_SETS";
    /// How keys map to them.
    pub const FLOW_SHAPE: &str = "FLOW_SHAPE";
    /// Overflow: open connections whose set was full.
    pub const FLOWS: &str = "OPEN_FLOWS";
    /// Overflow: all other flows.
    pub const FLOWS_UNCONFIRMED: &str = "BEGINNINGS";
    /// Ports of packets in several parts.
    pub const FRAGMENTS: &str = "FRAGMENTS";
    /// Tasks' egress flows.
    pub const SNAT: &str = "OUTSIDE_FLOWS";
    /// Those that nobody has answered yet.
    pub const SNAT_UNANSWERED: &str = "OUTSIDE_BEGINNINGS";
    /// The ports of those whose port no hash names.
    pub const SNAT_PORTS: &str = "SNAT_PORTS";
    /// Published UDP ports, by [`SnatEntry::owner`](crate::abi::SnatEntry::owner) of a local task
    /// and its own port.
    pub const PUBLISHED: &str = "PUBLISHED";
    /// See [`Mark`](crate::abi::Mark).
    pub const PORT_MARKS: &str = "PORT_MARKS";
    /// See [`other_routes_bit`](crate::abi::other_routes_bit).
    pub const OTHER_ROUTES: &str = "OTHER_ROUTES";
    /// See [`RouteClasses`](crate::abi::RouteClasses).
    pub const ROUTE_CLASSES: &str = "ROUTE_CLASSES";
    /// The node's configuration.
    pub const CONFIG: &str = "CONFIG";
    /// Counters by reason.
    pub const COUNTERS: &str = "COUNTERS";
    /// Counters by service, at the ingress node.
    pub const SERVICES: &str = "SERVICES";
    /// By node number, the round of the latest response to a [probe](crate::respond::probe), or 0.
    /// Entry 0 belongs to [`staleness`](crate::respond::staleness).
    pub const PROBES: &str = "PROBES";
    /// Programs by [`Stage`](crate::abi::Stage).
    pub const STAGES: &str = "STAGES";
    /// The programs that XDP's hook calls.
    pub const XDP_STAGE: &str = "XDP_STAGE";
    /// See [`XDP_NICS_MAX`](crate::abi::XDP_NICS_MAX).
    pub const XDP_NICS: &str = "XDP_NICS";
    /// What a hook tells a stage, per CPU.
    pub const HANDOVER: &str = "HANDOVER";
    /// What the flow table's functions pass on, per CPU.
    pub const FLOW_SCRATCH: &str = "FLOW_SCRATCH";
    /// Why a packet is rejected, per CPU.
    pub const REJECTION: &str = "REJECTION";
    /// Counters of each local task's connections, per CPU.
    pub const CONNECTIONS: &str = "CONNECTIONS";
    /// When the handshakes that are being timed began.
    pub const HANDSHAKES: &str = "HANDSHAKES";
    /// The tasks whose connections are logged, each with the bits of the wanted events.
    pub const LOGGED: &str = "LOGGED";
    /// The ring buffer for those events.
    pub const FLOW_LOG: &str = "FLOW_LOG";
    /// Whether it is in use.
    pub const FLOW_LOG_STATE: &str = "FLOW_LOG_STATE";
    /// The clients of local tasks with session affinity; see [`affinity`](crate::lb::affinity).
    pub const CLIENTS: &str = "CLIENTS";
    /// Copies of `ENDPOINTS`; see [`CachedEndpoint`](crate::abi::CachedEndpoint).
    pub const ENDPOINT_CACHE: &str = "ENDPOINT_CACHE";
    /// The millisecond of the current jiffy.
    pub const CLOCK: &str = "CLOCK";
    /// The next outer IP IDs, per CPU.
    pub const IP_IDS: &str = "IP_IDS";
    /// Source MACs of nodes' frames, besides their next hops.
    pub const OTHER_MACS: &str = "OTHER_MACS";
    /// What searches have found; see [`pins`](crate::search::pins).
    pub const PINS: &str = "PINS";
    /// See [`budget`](crate::search::budget).
    pub const SEARCH_BUDGETS: &str = "SEARCH_BUDGETS";
    /// See [`unanswered`](crate::search::unanswered).
    pub const UNANSWERED: &str = "UNANSWERED";
    /// What the stages of a search tell each other, per CPU.
    pub const MESSAGE: &str = "MESSAGE";
    /// The tags of the [tunnel bypass](crate::bypass).
    pub const TAGS: &str = "TAGS";
    /// Which flows may have one.
    pub const TAG_HINTS: &str = "TAG_HINTS";
    /// See [`PathField`](crate::abi::PathField).
    pub const BYPASS_PATHS: &str = "BYPASS_PATHS";
    /// XDP's decisions on large segments, per CPU; see [`runs`](crate::runs).
    pub const RUNS: &str = "RUNS";
    /// See [`Forwarder`](crate::abi::Forwarder).
    pub const FORWARDERS: &str = "FORWARDERS";
    /// See [`Binding`](crate::abi::Binding).
    pub const BINDINGS: &str = "BINDINGS";
    /// Their keys, by flow.
    pub const BINDING_KEYS: &str = "BINDING_KEYS";
    /// By forwarder, the UDP port of its server that an ICMP error has last named as unreachable,
    /// in network order. The daemon removes what it has read.
    pub const UNREACHABLE: &str = "UNREACHABLE";
    /// See [`Account`](crate::abi::Account).
    pub const ACCOUNTS: &str = "ACCOUNTS";
    /// Closed accounts, by any number. The daemon removes what it has read.
    pub const ENDED_FLOWS: &str = "ENDED_FLOWS";
    /// See [`Splice`](crate::abi::Splice).
    pub const SPLICES: &str = "SPLICES";
    /// See [`Cookies`](crate::abi::Cookies).
    pub const COOKIES: &str = "COOKIES";
    /// See [`IpsecRules`](crate::abi::IpsecRules).
    pub const IPSEC_POLICIES: &str = "IPSEC_POLICIES";
    /// See [`Guard`](crate::abi::Guard).
    pub const GUARDS: &str = "GUARDS";
    /// See [`RuleKey`](crate::abi::RuleKey).
    pub const RULES: &str = "RULES";
    /// See [`Seed`](crate::abi::Seed).
    pub const POLICY_SEEDS: &str = "POLICY_SEEDS";
    /// The flows that have passed their policy; see [`clearance`](crate::policy::clearance).
    pub const CLEARANCES: &str = "CLEARANCES";
    /// Who has begun each UDP flow; see [`exchanges`](crate::policy::exchanges).
    pub const EXCHANGES: &str = "EXCHANGES";
    /// See [`CallKey`](crate::abi::CallKey).
    pub const CALLS: &str = "CALLS";
    /// The calls for which that map had no room.
    pub const OTHER_CALLS: &str = "OTHER_CALLS";
    /// All of them.
    pub const ALL: [&str; 77] = [
        FRONTENDS,
        ADDRESSES,
        ADDRESS_LINKS,
        UPLINKS,
        ALLOWED,
        DENIED,
        DENY_BITMAP,
        BOUND,
        ARRIVAL,
        LIMITS,
        RATE_CELLS,
        RINGS,
        BIG_RINGS,
        BACKENDS,
        NODES,
        NODE_NUMBERS,
        NODE_HINTS,
        NEXT_HOPS,
        SLOW_PATHS,
        ENDPOINTS,
        PEERS,
        FLOW_SETS,
        FLOW_SHAPE,
        FLOWS,
        FLOWS_UNCONFIRMED,
        FRAGMENTS,
        SNAT,
        SNAT_UNANSWERED,
        SNAT_PORTS,
        PUBLISHED,
        PORT_MARKS,
        OTHER_ROUTES,
        ROUTE_CLASSES,
        CONFIG,
        COUNTERS,
        SERVICES,
        PROBES,
        STAGES,
        XDP_STAGE,
        XDP_NICS,
        HANDOVER,
        FLOW_SCRATCH,
        REJECTION,
        CONNECTIONS,
        HANDSHAKES,
        LOGGED,
        FLOW_LOG,
        FLOW_LOG_STATE,
        CLIENTS,
        ENDPOINT_CACHE,
        CLOCK,
        IP_IDS,
        OTHER_MACS,
        PINS,
        SEARCH_BUDGETS,
        UNANSWERED,
        MESSAGE,
        TAGS,
        TAG_HINTS,
        BYPASS_PATHS,
        RUNS,
        FORWARDERS,
        BINDINGS,
        BINDING_KEYS,
        UNREACHABLE,
        ACCOUNTS,
        ENDED_FLOWS,
        SPLICES,
        COOKIES,
        IPSEC_POLICIES,
        GUARDS,
        RULES,
        POLICY_SEEDS,
        CLEARANCES,
        EXCHANGES,
        CALLS,
        OTHER_CALLS,
    ];
}

/// Names of the attached programs, and of XDP's stages. [`Stage`](super::Stage) has the others.
pub mod programs {
    /// XDP at the uplink.
    pub const INGRESS_XDP: &str = "ingress_xdp";
    /// What it calls for requests that need one of the rare steps.
    pub const GENERAL_XDP: &str = "general_xdp";
    /// What it calls for a SYN that gets a cookie.
    pub const COOKIE_XDP: &str = "cookie_xdp";
    /// What it calls for a segment to a local forwarder.
    pub const TO_SERVER_XDP: &str = "to_server_xdp";
    /// What it calls for a segment that may be an external backend's.
    pub const FROM_SERVER_XDP: &str = "from_server_xdp";
    /// TC ingress at the uplink.
    pub const INGRESS_TC: &str = "ingress_tc";
    /// TC ingress at the VXLAN device.
    pub const MESH_TC: &str = "mesh_tc";
    /// TC ingress at the host's side of a task's veth on the ingress network.
    pub const TASK_TC: &str = "task_tc";
    /// The same on an overlay network.
    pub const OVERLAY_TC: &str = "overlay_tc";
    /// TC ingress at the loopback.
    pub const HOST_TC: &str = "host_tc";
    /// TC ingress at the loopback of a task that has a name server.
    pub const NAMES_TC: &str = "names_tc";
    /// TC ingress at an uplink without Ethernet headers.
    pub const L3_TC: &str = "l3_tc";
    /// TC ingress at a WireGuard device.
    pub const DECRYPTED_TC: &str = "decrypted_tc";
    /// TC egress at an uplink, while the host has IPsec policies.
    pub const IPSEC_TC: &str = "ipsec_tc";
}
