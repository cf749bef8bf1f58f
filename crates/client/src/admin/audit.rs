//! The audit log, agents' activity, anomaly findings and proofs of issuance.

methods! {
    /// Lists one page of the audit log, newest first.
    fn list_history(ListHistoryRequest) -> Call<ListHistoryResponse> = "HistoryService/List";

    /// Lists one page of agents' activity.
    fn list_activity(ListActivityRequest) -> Call<ListActivityResponse> = "ActivityService/List";

    /// Lists one page of the call log, newest first.
    fn list_calls(ListCallsRequest) -> Call<ListCallsResponse> = "CallService/ListCalls";

    /// Lists one page of the call log with operations, results and usage, newest first.
    fn search_calls(SearchCallsRequest) -> Call<SearchCallsResponse> = "CallService/SearchCalls";

    /// Reads the next batches of all nodes' call logs.
    fn read_call_logs(ReadCallLogsRequest) -> Call<ReadCallLogsResponse>
        = "CallService/ReadCallLogs";

    /// Adds up the usage and cost of model calls.
    fn list_spending(ListSpendingRequest) -> Call<ListSpendingResponse>
        = "CallService/ListSpending";

    /// Lists the findings of anomaly detection, newest first.
    fn list_findings(ListFindingsRequest) -> Call<ListFindingsResponse> = "FindingService/List";

    /// Closes a finding, and ends the throttling that it caused.
    fn close_finding(CloseFindingRequest) -> Command<CloseFindingResponse> = "FindingService/Close";

    /// Throttles an agent's mints and calls for a time. Its tokens stay valid.
    fn slow_agent(SlowAgentRequest) -> Command<SlowAgentResponse> = "FindingService/Slow";

    /// Reads a checkpoint of the transparency log, signed by the answering node.
    fn get_checkpoint(GetCheckpointRequest) -> Call<GetCheckpointResponse>
        = "ProofService/GetCheckpoint";

    /// Reads the inclusion proof of a mint. Only the node that minted the token has it.
    fn prove_mint(ProveMintRequest) -> Call<ProveMintResponse> = "ProofService/ProveMint";
}
