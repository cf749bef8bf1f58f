//! Agents, their instances and their grants.

methods! {
    /// Registers an agent.
    fn register(RegisterRequest) -> Command<RegisterResponse> = "AgentService/Register";

    /// Registers many agents atomically, much faster than one by one.
    fn batch_register(BatchRegisterRequest) -> Command<BatchRegisterResponse>
        = "AgentService/BatchRegister";

    /// Reads one agent.
    fn get_agent(GetRequest) -> Call<GetResponse> = "AgentService/Get";

    /// Lists one page of agents.
    fn list_agents(ListRequest) -> Call<ListResponse> = "AgentService/List";

    /// Checks whether an agent could mint a token, and by which grant.
    fn can_mint(CanRequest) -> Call<CanResponse> = "AgentService/Can";

    /// Finds which of up to 1,000 keys were removed from an agent during a suspension.
    fn find_removed_keys(FindRemovedKeysRequest) -> Call<FindRemovedKeysResponse>
        = "AgentService/FindRemovedKeys";

    /// Finds the first of a sequence of changes that would be refused, without making any.
    fn dry_run(DryRunRequest) -> Call<DryRunResponse> = "RegistryService/DryRun";

    /// Replaces a registration. If that removes any access, the agent's tokens are revoked unless
    /// `keep_held` is set.
    fn update_agent(UpdateRequest) -> Command<UpdateResponse> = "AgentService/Update";

    /// Suspends a subject: its tokens are revoked, and it cannot mint until it is resumed.
    fn suspend(SuspendRequest) -> Command<SuspendResponse> = "AgentService/Suspend";

    /// Lets a suspended subject mint again. Revoked tokens stay revoked.
    fn resume(ResumeRequest) -> Command<ResumeResponse> = "AgentService/Resume";

    /// Removes a registration and revokes the agent's tokens.
    fn remove_agent(RemoveRequest) -> Command<RemoveResponse> = "AgentService/Remove";

    /// Stores the public key of a registered fingerprint, for `private_key_jwt` (RFC 7523).
    fn keep_public_key(KeepPublicKeyRequest) -> Command<KeepPublicKeyResponse>
        = "AgentService/KeepPublicKey";

    /// Adds a single-use secret with which a process enrols as an instance.
    fn add_enrolment(AddEnrolmentRequest) -> Command<AddEnrolmentResponse>
        = "InstanceService/AddEnrolment";

    /// Lists one page of an agent's instances.
    fn list_instances(ListInstancesRequest) -> Call<ListInstancesResponse> = "InstanceService/List";

    /// Removes an instance and revokes its tokens. [`Self::end_instance`] is the short form.
    fn remove_instance(EndInstanceRequest) -> Command<EndInstanceResponse> = "InstanceService/End";

    /// Adds a grant set or replaces its grants. If that removes any access, the tokens minted
    /// under it are revoked unless `keep_held` is set.
    fn put_grant_set(PutGrantSetRequest) -> Command<PutGrantSetResponse> = "GrantSetService/Put";

    /// Reads one grant set.
    fn get_grant_set(GetGrantSetRequest) -> Call<GetGrantSetResponse> = "GrantSetService/Get";

    /// Lists one page of grant sets.
    fn list_grant_sets(ListGrantSetsRequest) -> Call<ListGrantSetsResponse>
        = "GrantSetService/List";

    /// Removes a grant set that no agent refers to, and revokes the tokens minted under it.
    fn remove_grant_set(RemoveGrantSetRequest) -> Command<RemoveGrantSetResponse>
        = "GrantSetService/Remove";

    /// Sets the owners whose teams may give a grant set to their agents.
    fn share_grant_set(ShareGrantSetRequest) -> Command<ShareGrantSetResponse>
        = "GrantSetService/Share";
}
