//! Reasons for verdicts: the index into `COUNTERS`.
//!
//! Each run of a hook counts exactly one reason, itself or in the stage that it hands the packet
//! to, so that its counters add up to the packets that it saw; those whose fate is [`Fate::Extra`]
//! come on top.

/// What a reason says of the packet's fate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fate {
    /// The program sent it somewhere.
    Sent,
    /// It goes on to whoever comes next: TC after XDP, the host's stack after TC.
    Passed,
    /// It was for the programs themselves.
    Consumed,
    /// It is lost.
    Dropped,
    /// It is lost, and its sender gets a reset or an ICMP error.
    Rejected,
    /// Nothing: the reason is counted beside another one.
    Extra,
}

macro_rules! reasons {
    ($($(#[doc = $doc:literal])+ $variant:ident = $number:literal, $name:literal, $fate:ident;)+) => {
        /// Why a packet went where it went.
        #[repr(u32)]
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum Reason {
            $($(#[doc = $doc])+ $variant = $number,)+
        }

        impl Reason {
            /// Every reason, by number.
            pub const ALL: &'static [Self] = &[$(Self::$variant),+];

            /// The name in metrics and traces.
            #[must_use]
            pub const fn name(self) -> &'static str {
                match self {
                    $(Self::$variant => $name,)+
                }
            }

            #[inline(always)]
            const fn fate(self) -> Fate {
                match self {
                    $(Self::$variant => Fate::$fate,)+
                }
            }

            /// What it means, in the words of its documentation.
            #[must_use]
            pub const fn meaning(self) -> &'static str {
                match self {
                    $(Self::$variant => concat!($($doc),+).trim_ascii_start(),)+
                }
            }
        }
    };
}

reasons! {
    /// XDP passed it: not for a frontend of this node.
    XdpForeign = 0, "xdp_foreign", Passed;
    /// XDP forwarded it to the node of its backend, in VXLAN or with a tag.
    XdpForwarded = 1, "xdp_forwarded", Sent;
    /// XDP passed it to TC: its backend runs here.
    XdpLocal = 2, "xdp_local", Passed;
    /// XDP passed it to TC: a header is malformed or truncated.
    XdpMalformed = 3, "xdp_malformed", Passed;
    /// XDP passed it to TC: a fragment.
    XdpFragment = 4, "xdp_fragment", Passed;
    /// XDP passed it to TC: IP options.
    XdpOptions = 5, "xdp_options", Passed;
    /// XDP passed it to TC: the service has no backend.
    XdpNoBackend = 6, "xdp_no_backend", Passed;
    /// XDP passed it to TC: no next hop is known, it lies behind another interface, or it is a
    /// datagram without a checksum for an IPv6 node.
    XdpNoNextHop = 7, "xdp_no_next_hop", Passed;
    /// XDP passed it to TC: too big for the path with the outer headers.
    XdpTooBig = 8, "xdp_too_big", Passed;
    /// XDP passed it to TC: the frame was not addressed to the uplink's MAC.
    XdpOtherHost = 9, "xdp_other_host", Passed;
    /// XDP passed it to TC: not enough headroom.
    XdpNoRoom = 10, "xdp_no_room", Passed;

    // Of TC at the loopback, what is for frontends counts here, too.
    /// TC at the uplink passed it: not for a frontend of this node.
    TcForeign = 11, "tc_foreign", Passed;
    /// TC at the uplink forwarded it to the node of its backend.
    TcForwarded = 12, "tc_forwarded", Sent;
    /// TC at the uplink delivered it to a local task.
    TcDelivered = 13, "tc_delivered", Sent;
    /// TC passed it to the stack: an ICMP error, or the host's own packet, for a service with no
    /// backend. Clients' packets count as `tc_reset` or `tc_no_task`.
    TcNoBackend = 14, "tc_no_backend", Passed;
    /// TC at the uplink passed it: IP options.
    TcOptions = 15, "tc_options", Passed;
    /// TC at the uplink dropped it: malformed, for a published port.
    TcMalformed = 16, "tc_malformed", Dropped;
    /// TC at the uplink dropped it: a fragment for a published port with truncated headers.
    TcFragment = 17, "tc_fragment", Dropped;
    /// TC at the uplink dropped it: the backend's node is unknown.
    TcNoNode = 18, "tc_no_node", Dropped;
    /// TC at the uplink dropped it: the backend's task is not on this node.
    TcNoEndpoint = 19, "tc_no_endpoint", Dropped;
    /// TC at the uplink dropped it: a BPF helper failed, or the nodes' VPN is down.
    TcRefused = 20, "tc_refused", Dropped;

    /// TC after decapsulation delivered it to a local task.
    MeshDelivered = 21, "mesh_delivered", Sent;
    /// TC after decapsulation sent a reply out to its client.
    MeshReturned = 22, "mesh_returned", Sent;
    /// TC after decapsulation dropped it: it has no tunnel metadata.
    MeshNoTunnel = 23, "mesh_no_tunnel", Dropped;
    /// TC after decapsulation dropped it: the outer source is not a cluster node.
    MeshStranger = 24, "mesh_stranger", Dropped;
    /// TC after decapsulation dropped it: unknown VNI.
    MeshUnknownVni = 25, "mesh_unknown_vni", Dropped;
    /// TC after decapsulation dropped it: no task has the inner destination MAC.
    MeshNoEndpoint = 26, "mesh_no_endpoint", Dropped;
    /// TC after decapsulation dropped it: the port is not published.
    MeshNotPublished = 27, "mesh_not_published", Dropped;
    /// TC after decapsulation dropped it: malformed, tagged, or an unsupported protocol.
    MeshMalformed = 28, "mesh_malformed", Dropped;
    /// TC after decapsulation dropped it: a reply whose source is not this node's address.
    MeshForeignSource = 29, "mesh_foreign_source", Dropped;
    /// TC after decapsulation dropped it: a BPF helper failed.
    MeshRefused = 30, "mesh_refused", Dropped;

    /// TC at a task sent its reply back through the ingress node.
    TaskTunneled = 31, "task_tunneled", Sent;
    /// TC at a task sent its reply directly to the client: this node is the ingress node, or uses
    /// DSR.
    TaskReplied = 32, "task_replied", Sent;
    /// TC at a task dropped it: ARP or NDP. Harmless: a task's gateway is a permanent neighbour.
    TaskArp = 33, "task_arp", Dropped;
    /// TC at a task dropped it: neither IPv4 nor IPv6.
    TaskNotIp = 34, "task_not_ip", Dropped;
    /// TC at a task dropped it: the source address, MAC or interface is not the task's, or it is
    /// tagged for a VLAN.
    TaskSpoofed = 35, "task_spoofed", Dropped;
    /// TC at a task dropped it: malformed, or an unsupported protocol.
    TaskMalformed = 36, "task_malformed", Dropped;
    /// TC at a task dropped it: it matches no tracked flow.
    TaskNoFlow = 37, "task_no_flow", Dropped;
    /// TC at a task dropped it: the ingress node is not known any more.
    TaskNoNode = 38, "task_no_node", Dropped;
    /// TC at a task dropped it: a BPF helper failed, or the nodes' VPN is down.
    TaskRefused = 39, "task_refused", Dropped;

    /// A program passed it: the node's configuration is not written yet.
    NoConfig = 40, "no_config", Passed;
    /// A program dropped it: the flow table is full, or another CPU has just taken its port.
    FlowLost = 41, "flow_lost", Dropped;
    /// Also counted: a flow was seen for the first time.
    FlowNew = 42, "flow_new", Extra;
    /// Also counted: a flow came through another ingress node than before, or took the port of an
    /// ended or idle one to another frontend.
    FlowMoved = 43, "flow_moved", Extra;
    /// Also counted: a flow was seen for the first time and got another client port, because its
    /// client uses its own for another frontend of the task, too.
    FlowAlternate = 44, "flow_alternate", Extra;
    /// A program dropped it: a new flow for which all alternate client ports are taken as well.
    FlowClash = 45, "flow_clash", Dropped;
    /// A program dropped it: a datagram from the underlay's VXLAN port, whose response would arrive
    /// in another node's tunnel.
    FlowReflected = 46, "flow_reflected", Dropped;
    /// Also counted: a search delivered it to the task that has its flow.
    FlowSecond = 47, "flow_second", Extra;
    /// A program dropped it: no remaining task can have its flow; or it is an ICMP error or a later
    /// fragment of an unknown flow.
    FlowUnknown = 48, "flow_unknown", Dropped;
    /// TC at the uplink sent it to another node, in search of the task that has its flow.
    TcSecond = 49, "tc_second", Sent;
    /// TC after decapsulation sent it to another node, in search of the task that has its flow.
    MeshSecond = 50, "mesh_second", Sent;
    /// TC after decapsulation dropped it: the port is published by another service than its task's.
    MeshOtherService = 51, "mesh_other_service", Dropped;

    /// TC at a task delivered it to another task of this node, on their overlay network.
    TaskDelivered = 52, "task_delivered", Sent;
    /// TC at a task sent it to the node of another task, on their overlay network.
    TaskForwarded = 53, "task_forwarded", Sent;
    /// TC at a task answered it: an echo request to a service's address.
    TaskEchoed = 54, "task_echoed", Sent;
    /// TC at a task hairpinned it: the task is the backend of its own request.
    TaskReturned = 55, "task_returned", Sent;
    /// TC at a task rejected it: no endpoint has the address on the task's network.
    TaskNoPeer = 56, "task_no_peer", Rejected;
    /// TC at a task rejected it: the destination service has no task.
    TaskNoBackend = 57, "task_no_backend", Rejected;
    /// TC at a task dropped it: the destination task is not on this node.
    TaskNoEndpoint = 58, "task_no_endpoint", Dropped;
    /// TC after decapsulation dropped it: no endpoint has the address on that overlay network.
    MeshNoPeer = 59, "mesh_no_peer", Dropped;

    /// TC at a task sent it to external networks.
    TaskLeft = 60, "task_left", Sent;
    /// TC at a task rejected it: every SNAT port that its egress flow may get is taken.
    TaskNoPort = 61, "task_no_port", Rejected;
    /// TC at a task dropped it: it addresses the host's loopback or the mesh's own tunnel.
    TaskForbidden = 62, "task_forbidden", Dropped;
    /// TC at the uplink delivered it to a task: a response from an external host.
    TcAnswered = 63, "tc_answered", Sent;
    /// TC at a task sent it to the node that the task runs on.
    TaskHome = 64, "task_home", Sent;
    /// TC at the loopback passed it: not for a published port.
    HostForeign = 65, "host_foreign", Passed;
    /// TC at the loopback passed it: a response from a task to a client on this host.
    HostAnswered = 66, "host_answered", Passed;
    /// TC at the loopback dropped it: it came as a response from a task, and matches no published
    /// port.
    HostUnasked = 67, "host_unasked", Dropped;
    /// XDP dropped it: the service does not allow this client.
    XdpNotAllowed = 68, "xdp_not_allowed", Dropped;
    /// TC at the uplink dropped it: the service does not allow this client.
    TcNotAllowed = 69, "tc_not_allowed", Dropped;
    /// TC decapsulated it on the fast path; the mesh counters have its verdict.
    TcUnwrapped = 70, "tc_unwrapped", Sent;
    /// XDP decapsulated a reply and sent it to its client.
    XdpReturned = 71, "xdp_returned", Sent;
    /// XDP dropped it: a BPF helper failed.
    XdpRefused = 72, "xdp_refused", Dropped;
    /// A program dropped it: the node's configuration is not written yet.
    NotReady = 73, "not_ready", Dropped;
    /// TC after decapsulation dropped it: it has a node's address, but arrived on an unexpected
    /// interface or from an unexpected MAC, and `data_path_allow` does not allow that.
    MeshWrongWay = 74, "mesh_wrong_way", Dropped;

    /// XDP passed it to TC: a new connection or a datagram for a service with no reachable task.
    XdpUnreachable = 75, "xdp_unreachable", Passed;
    /// TC passed it: the host's own SYN or datagram for a service with no reachable task; the stack
    /// refuses.
    TcUnreachable = 76, "tc_unreachable", Passed;
    /// XDP passed it to TC: it is for the health endpoint.
    XdpHealth = 77, "xdp_health", Passed;
    /// TC responded to a segment for the health endpoint.
    TcHealthAnswered = 78, "tc_health_answered", Sent;
    /// TC consumed it: an acknowledgement or a reset for the health endpoint needs no response.
    TcHealthConsumed = 79, "tc_health_consumed", Consumed;
    /// TC passed it: for the health endpoint's port, but of none of its connections; the stack
    /// refuses.
    TcHealthStray = 80, "tc_health_stray", Passed;
    /// TC at the uplink responded to another node's probe.
    TcProbeAnswered = 81, "tc_probe_answered", Sent;
    /// TC at the uplink consumed it: a response to this node's probe, whose round it stored.
    TcProbeStored = 82, "tc_probe_stored", Consumed;
    /// TC at the uplink dropped it: a response to a probe, from another node than the one it names.
    TcProbeMisnamed = 83, "tc_probe_misnamed", Dropped;
    /// A program dropped it: the stage that decides on such packets is not loaded.
    NoStage = 84, "no_stage", Dropped;
    /// TC at the uplink responded with a reset: a SYN for a service with no backend, or with no
    /// reachable task.
    TcReset = 85, "tc_reset", Rejected;
    /// TC at a task rejected it: the host has no route or no source address for its destination, or
    /// the route uses an interface that is not an uplink.
    TaskNoRoute = 86, "task_no_route", Rejected;
    /// TC at a task rejected it: larger than the MTU of the uplink that leads to its destination.
    TaskTooBig = 87, "task_too_big", Rejected;
    /// TC at the uplink rejected it: too big for the tunnel between nodes with IPv6 addresses, or
    /// for WireGuard.
    TcTooBig = 88, "tc_too_big", Rejected;
    /// TC at a task rejected it: the task that had the address has ended, and no other replaces it.
    TaskPeerEnded = 89, "task_peer_ended", Rejected;

    /// XDP dropped it: the client is on the service's or the cluster's deny list.
    XdpDenied = 90, "xdp_denied", Dropped;
    /// TC at the uplink dropped it: the client is on the service's or the cluster's deny list.
    TcDenied = 91, "tc_denied", Dropped;
    /// XDP dropped it: a SYN or a datagram above the service's rate limit.
    XdpRateLimited = 92, "xdp_rate_limited", Dropped;
    /// TC at the uplink dropped it: a SYN or a datagram above the service's rate limit.
    TcRateLimited = 93, "tc_rate_limited", Dropped;
    /// XDP dropped it: a SYN or a datagram above its client's rate limit.
    XdpClientRateLimited = 94, "xdp_client_rate_limited", Dropped;
    /// TC at the uplink dropped it: a SYN or a datagram above its client's rate limit.
    TcClientRateLimited = 95, "tc_client_rate_limited", Dropped;
    /// XDP passed it to TC, which counts it against the service's rate limits.
    XdpMetered = 96, "xdp_metered", Passed;
    /// TC at the uplink rejected it: for a floating IP, and for no published port.
    TcNotPublished = 97, "tc_not_published", Rejected;

    /// XDP passed it to TC: it must be encrypted.
    XdpEncrypted = 98, "xdp_encrypted", Passed;
    /// TC after decapsulation dropped it: it came in the clear, and its network or the cluster is
    /// encrypted.
    MeshNotEncrypted = 99, "mesh_not_encrypted", Dropped;
    /// A program sent it to another node through WireGuard.
    WireguardSent = 100, "wireguard_sent", Sent;
    /// A program dropped it: it must be encrypted, and the node has no WireGuard device.
    WireguardMissing = 101, "wireguard_missing", Dropped;
    /// A program dropped it: the kernel refused to add or remove the headers inside WireGuard.
    WireguardRefused = 102, "wireguard_refused", Dropped;
    /// TC at WireGuard decapsulated it; the mesh counters have its verdict.
    WireguardReceived = 103, "wireguard_received", Sent;
    /// TC at WireGuard dropped it: malformed.
    WireguardMalformed = 104, "wireguard_malformed", Dropped;
    /// TC at WireGuard dropped it: its sender is not a cluster node.
    WireguardStranger = 105, "wireguard_stranger", Dropped;
    /// TC at WireGuard responded to another node's probe.
    WireguardAnswered = 106, "wireguard_answered", Sent;
    /// TC at WireGuard consumed it: a response to a probe, or a message for the daemon.
    WireguardMessage = 107, "wireguard_message", Consumed;
    /// TC at the uplink dropped it: IP options or extension headers, for a filtered port on the
    /// host network.
    TcUnscreened = 108, "tc_unscreened", Dropped;
    /// TC at the uplink rejected it: a datagram for a service with no reachable task, or a segment
    /// for one with no backend. SYNs count as `tc_reset`.
    TcNoTask = 109, "tc_no_task", Rejected;

    /// Also counted: the ingress node began to search the service's nodes for its flow.
    SearchStarted = 110, "search_started", Extra;
    /// Also counted: a search found the task that has its flow or keeps its client.
    SearchFound = 111, "search_found", Extra;
    /// The ingress node dropped it: a segment of an unknown connection, above the rate limit of
    /// searches.
    SearchLimited = 112, "search_limited", Dropped;
    /// The ingress node dropped it: no reachable task has its connection, and a node that does not
    /// respond may have it.
    SearchIncomplete = 113, "search_incomplete", Dropped;

    /// Also counted: it bypassed the tunnel, as a tagged TCP segment.
    BypassSent = 114, "bypass_sent", Extra;
    /// TC at the uplink restored the headers of a tagged segment; the mesh counters have its
    /// verdict.
    BypassReceived = 115, "bypass_received", Sent;
    /// TC after decapsulation read its offer of a tag; the mesh counters have its verdict.
    BypassOffered = 116, "bypass_offered", Sent;
    /// TC at the uplink bounced it to the sending node: its tag is unknown.
    BypassBounced = 117, "bypass_bounced", Sent;
    /// TC at the uplink sent a bounced segment again, in VXLAN.
    BypassResent = 118, "bypass_resent", Sent;
    /// Also counted: a retransmission after a timeout, so its flow fell back to VXLAN.
    BypassStalled = 119, "bypass_stalled", Extra;
    /// TC at the uplink dropped it: a segment with an unknown tag that cannot be bounced.
    BypassUnknown = 120, "bypass_unknown", Dropped;
    /// TC at the uplink dropped it: a tagged segment that fails the source check.
    BypassUnverified = 121, "bypass_unverified", Dropped;
    /// TC at the uplink bounced or consumed a probe of the tunnel bypass.
    BypassProbe = 122, "bypass_probe", Consumed;
    /// XDP restored the headers of a tagged response, and sent it to its client.
    BypassReturned = 123, "bypass_returned", Sent;
    /// TC at a task rejected it: it is for a node's TCP port of the tunnel bypass.
    TaskBypassPort = 124, "task_bypass_port", Rejected;
    /// TC at the uplink responded to another node's heartbeat for a floating IP.
    FloatingHeartbeat = 125, "floating_heartbeat", Sent;
    /// TC at the uplink ignored an ARP or NDP request for a floating IP that the node has ceded.
    FloatingCeded = 126, "floating_ceded", Consumed;
    /// TC forwarded a segment of the path test of `shoal join` or `shoal network doctor`.
    PathTest = 127, "path_test", Sent;

    /// A forwarder sent it to its external backend.
    ExternalSent = 128, "external_sent", Sent;
    /// Also counted: a response of an external backend; the task counters have its verdict.
    ExternalReceived = 129, "external_received", Extra;
    /// A forwarder rejected it: no SNAT port towards the external backend is free.
    ExternalNoPort = 130, "external_no_port", Rejected;
    /// A forwarder rejected it: no uplink has a route and an address for the external backend.
    ExternalNoRoute = 131, "external_no_route", Rejected;
    /// A forwarder rejected it: it exceeds the MTU towards the external backend.
    ExternalTooBig = 132, "external_too_big", Rejected;
    /// A forwarder rejected it: its destination port is no target port of the service, or is that
    /// of the cluster's tunnel.
    ExternalForbidden = 133, "external_forbidden", Rejected;
    /// A forwarder dropped it: it is neither TCP nor UDP, or a reset, fragment or ICMP error of an
    /// unknown flow.
    ExternalNoFlow = 134, "external_no_flow", Dropped;
    /// A forwarder dropped it: its TTL expired. The external backend may lead back to the cluster.
    ExternalExpired = 135, "external_expired", Dropped;
    /// A forwarder dropped it: fragments, ICMP errors and datagrams without a checksum are not
    /// translated between IPv4 and IPv6.
    ExternalOtherFamily = 136, "external_other_family", Dropped;

    /// TC at a task dropped it: a reset for a client that may have completed its handshake with
    /// another task.
    TaskResetWithheld = 137, "task_reset_withheld", Dropped;
    /// The task's node dropped it: its connection has closed since a search found it there.
    SearchOutdated = 138, "search_outdated", Dropped;
    /// TC at the uplink dropped it: the bounce of segments that the other node's NIC had coalesced
    /// (LRO). Their flow retransmits them in VXLAN.
    BypassCoalesced = 139, "bypass_coalesced", Dropped;
    /// TC at the uplink's egress dropped it: an IPsec policy of the host covers it, and Shoal
    /// cannot pass it through IPsec.
    IpsecCleartext = 140, "ipsec_cleartext", Dropped;

    /// A forwarder rejected it: its external backend is dead, or has failed its check with
    /// `--on-unready reset`.
    ExternalAborted = 141, "external_aborted", Rejected;
    /// A forwarder rejected it: it is the external backend's segment of such a connection.
    ExternalAbortedResponse = 142, "external_aborted_response", Rejected;
    /// XDP sent it to an external backend.
    XdpToServer = 143, "xdp_to_server", Sent;
    /// XDP sent an external backend's segment to its client.
    XdpFromServer = 144, "xdp_from_server", Sent;
    /// Also counted: a flow to an external backend that is missing from the access log, because its
    /// table was full.
    ExternalUnlogged = 145, "external_unlogged", Extra;
    /// A forwarder rejected it: its connection would lack the PROXY header, because the node has
    /// not seen its handshake, or has no room for it.
    SpliceLost = 146, "splice_lost", Rejected;
    /// A forwarder dropped it: a fragment, or a segment that does not fit the handshake, of a
    /// connection with a PROXY header or a SYN cookie.
    SpliceUnexpected = 147, "splice_unexpected", Dropped;

    /// XDP answered a SYN with a cookie.
    XdpCookie = 148, "xdp_cookie", Sent;
    /// TC at the uplink answered a SYN with a cookie.
    TcCookie = 149, "tc_cookie", Sent;
    /// Also counted: a segment whose cookie has opened a flow.
    FlowCookie = 150, "flow_cookie", Extra;

    /// It was delivered to a task whose network policy lets it pass.
    PolicyPassed = 151, "policy_passed", Sent;
    /// The task's node rejected it: the service's network policy does not allow the caller.
    PolicyDenied = 152, "policy_denied", Rejected;
    /// The task's node dropped it: the network policy does not allow it, and it is neither TCP nor
    /// UDP, or the node does not know its sender yet.
    PolicyDropped = 153, "policy_dropped", Dropped;
    /// The task got a reset in its place: the network policy no longer allows its connection.
    PolicyReset = 154, "policy_reset", Dropped;
    /// Also counted: a task's data that was withheld, because its network policy no longer allows
    /// the connection.
    PolicyWithheld = 155, "policy_withheld", Extra;
    /// TC at a task rejected it: the egress rules of its service or of the cluster do not allow it.
    EgressDenied = 156, "egress_denied", Rejected;
}

impl Reason {
    /// Index into `COUNTERS`.
    #[inline(always)]
    #[must_use]
    pub const fn index(self) -> u32 {
        self as u32
    }

    /// Whether packets are dropped for it.
    #[must_use]
    pub const fn is_drop(self) -> bool {
        matches!(self.fate(), Fate::Dropped | Fate::Rejected)
    }

    /// Whether their senders are told.
    #[inline(always)]
    #[must_use]
    pub const fn is_rejection(self) -> bool {
        matches!(self.fate(), Fate::Rejected)
    }

    /// Whether it is counted beside another one.
    #[must_use]
    pub const fn is_on_top(self) -> bool {
        matches!(self.fate(), Fate::Extra)
    }
}
