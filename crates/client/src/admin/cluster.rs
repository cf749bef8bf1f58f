//! Membership, upgrades and settings of the cluster.

methods! {
    /// Reads the status of the answering node and its view of the cluster. To ask a particular
    /// node, use a client with only that endpoint.
    fn status(StatusRequest) -> Call<StatusResponse> = "ClusterService/Status";

    /// Lists the clients of one node that might be unable to fail over to another node.
    fn list_dependent_clients(ListDependentClientsRequest) -> Call<ListDependentClientsResponse>
        = "MembershipService/ListDependentClients";

    /// Lists the members' addresses. The node then assumes that this client follows the membership.
    fn list_members(ListMembersRequest) -> Call<ListMembersResponse>
        = "MembershipService/ListMembers";

    /// Admits a node as a learner.
    fn add_node(AddNodeRequest) -> Command<AddNodeResponse> = "ClusterService/AddNode";

    /// Makes a learner that has caught up a voter.
    fn promote_node(PromoteRequest) -> Command<PromoteResponse> = "ClusterService/Promote";

    /// Makes a voter a learner.
    fn demote_node(DemoteRequest) -> Command<DemoteResponse> = "ClusterService/Demote";

    /// Advances the removal of a node. Call it again until the response says `done`.
    fn remove_node(RemoveNodeRequest) -> Command<RemoveNodeResponse> = "ClusterService/RemoveNode";

    /// Readmits a revoked or partly removed node with a new peer key.
    fn readmit_node(ReadmitNodeRequest) -> Command<ReadmitNodeResponse>
        = "ClusterService/ReadmitNode";

    /// Transfers leadership to a voter.
    fn transfer_leadership(TransferRequest) -> Command<TransferResponse>
        = "ClusterService/Transfer";

    /// Raises the cluster version.  Builds that do not support it cannot join afterwards.
    fn upgrade_cluster(UpgradeRequest) -> Command<UpgradeResponse> = "ClusterService/Upgrade";

    /// Reads the status and metrics of any member, through the answering node.
    fn inspect_node(InspectNodeRequest) -> Call<InspectNodeResponse>
        = "ClusterService/InspectNode";

    /// Relays a message from or to a node that waits to join with a join token.
    fn relay_join(RelayJoinRequest) -> Call<RelayJoinResponse> = "ClusterService/RelayJoin";

    /// Replaces the server certificate of any member, through the answering node.
    fn renew_member_certificate(RenewMemberCertificateRequest)
        -> Call<RenewMemberCertificateResponse> = "ClusterService/RenewMemberCertificate";

    /// Replaces the server certificate of the answering node. Use a client with only that endpoint.
    fn renew_certificate(RenewCertificateRequest) -> Call<RenewCertificateResponse>
        = "ClusterService/RenewCertificate";

    /// Reads the cluster's settings.
    fn get_settings(GetSettingsRequest) -> Call<GetSettingsResponse> = "SettingsService/Get";

    /// Shows the settings after a change, and the rules that it would break. Changes nothing.
    fn explain_settings(ExplainSettingsRequest) -> Call<ExplainSettingsResponse>
        = "SettingsService/Explain";

    /// Changes the settings that are present in the request.
    fn set_settings(SetSettingsRequest) -> Command<SetSettingsResponse> = "SettingsService/Set";
}
