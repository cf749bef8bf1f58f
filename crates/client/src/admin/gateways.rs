//! Gateways, and the connections to outside APIs that they serve.

methods! {
    /// Registers a gateway, or replaces its keys and addresses.
    fn put_gateway(PutGatewayRequest) -> Command<PutGatewayResponse> = "GatewayService/PutGateway";

    /// Removes a gateway.
    fn remove_gateway(RemoveGatewayRequest) -> Command<RemoveGatewayResponse>
        = "GatewayService/RemoveGateway";

    /// Creates or replaces a connection.
    fn put_connection(PutConnectionRequest) -> Command<PutConnectionResponse>
        = "GatewayService/PutConnection";

    /// Removes a connection, and revokes its tokens. Its name cannot be used again.
    fn remove_connection(RemoveConnectionRequest) -> Command<RemoveConnectionResponse>
        = "GatewayService/RemoveConnection";

    /// Replaces a connection's route file, and revokes the connection's tokens.
    fn put_routes(PutRoutesRequest) -> Command<PutRoutesResponse> = "GatewayService/PutRoutes";

    /// Sets what gateways record about a connection's calls.
    fn put_recording(PutRecordingRequest) -> Command<PutRecordingResponse>
        = "GatewayService/PutRecording";

    /// Lists gateways and connections, without sealed secrets.
    fn list_connections(ListConnectionsRequest) -> Call<ListConnectionsResponse>
        = "GatewayService/ListConnections";

    /// Lists the capabilities that gateways need for each connection.
    fn list_requirements(ListRequirementsRequest) -> Call<ListRequirementsResponse>
        = "GatewayService/ListRequirements";

    /// Lists OAuth accounts, without their tokens.
    fn list_accounts(ListAccountsRequest) -> Call<ListAccountsResponse>
        = "GatewayService/ListAccounts";

    /// Takes one step in refreshing, resealing or revoking an account. Only a gateway may call it.
    fn update_account(UpdateAccountRequest) -> Call<UpdateAccountResponse>
        = "GatewayService/UpdateAccount";

    /// Waits until a change is enforced on every node and at every gateway.
    fn await_gateways(AwaitGatewaysRequest) -> Call<AwaitGatewaysResponse>
        = "GatewayService/AwaitGateways";

    /// Trades an agent's token for an assertion for a connection's provider. Only a gateway may call
    /// it.
    fn mint_assertion(MintAssertionRequest) -> Call<MintAssertionResponse>
        = "GatewayService/MintAssertion";

    /// Asks whether open streams may continue. Only a gateway may call it.
    fn authorize_streams(AuthorizeStreamsRequest) -> Call<AuthorizeStreamsResponse>
        = "GatewayService/AuthorizeStreams";
}
