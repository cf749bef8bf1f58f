//! Verification and revocation of tokens, their audiences, signing keys and issuing CAs.

methods! {
    /// Verifies a token at a node. A [`Verifier`](crate::Verifier) does so without a call.
    fn verify_token(VerifyRequest) -> Call<VerifyResponse> = "TokenService/Verify";

    /// Reads the nonce and URL for a DPoP proof (RFC 9449) that is sent to this cluster.
    fn dpop_nonce(NonceRequest) -> Call<NonceResponse> = "TokenService/Nonce";

    /// Checks at a node whether a token is still active.
    fn check_token(CheckRequest) -> Call<CheckResponse> = "RevocationService/Check";

    /// Revokes a token and all tokens derived from it.
    fn revoke_token(RevokeRequest) -> Command<RevokeResponse> = "RevocationService/Revoke";

    /// Revokes all tokens of a subject, which may mint new ones at once.
    fn revoke_held(RevokeHeldRequest) -> Command<RevokeHeldResponse>
        = "RevocationService/RevokeHeld";

    /// Lists the changes to revocations since an earlier response, for services that poll.
    fn list_revocations(ListChangesRequest) -> Call<ListChangesResponse>
        = "RevocationService/ListChanges";

    /// Sets how new tokens for an audience are minted.
    fn put_audience(PutAudienceRequest) -> Command<PutAudienceResponse> = "AudienceService/Put";

    /// Lists the audiences that have settings.
    fn list_audiences(ListAudiencesRequest) -> Call<ListAudiencesResponse> = "AudienceService/List";

    /// Resets an audience to the defaults.
    fn remove_audience(RemoveAudienceRequest) -> Command<RemoveAudienceResponse>
        = "AudienceService/Remove";

    /// Lists the signing keys.
    fn list_keys(ListKeysRequest) -> Call<ListKeysResponse> = "KeyService/List";

    /// Begins a key epoch, in which every node makes a new signing key.
    fn rotate_keys(RotateRequest) -> Command<RotateResponse> = "KeyService/Rotate";

    /// Revokes signing keys, with every token that they signed.
    fn revoke_keys(RevokeKeyRequest) -> Command<RevokeKeyResponse> = "KeyService/Revoke";

    /// Reads the workload root and the nodes' issuing CAs.
    fn authorities(AuthoritiesRequest) -> Call<AuthoritiesResponse>
        = "CertificateService/Authorities";

    /// Publishes the certificates of issuing CAs that an admin signed with the workload root.
    fn publish_authorities(CertifyRequest) -> Command<CertifyResponse>
        = "CertificateService/Certify";
}
