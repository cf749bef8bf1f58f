//! The issuance logs and the audit log, in the order in which they were written.

methods! {
    /// Lists the exporters that have reported to the node.
    fn list_exporters(ListExportersRequest) -> Call<ListExportersResponse>
        = "ExportService/ListExporters";

    /// Lists the segment files of a node's issuance log.
    fn list_log_segments(ListLogSegmentsRequest) -> Call<ListLogSegmentsResponse>
        = "ExportService/ListLogSegments";

    /// Lists the current and removed nodes that have written logs.
    fn list_log_writers(ListLogWritersRequest) -> Call<ListLogWritersResponse>
        = "ExportService/ListLogWriters";

    /// Reads one page of the audit log, oldest first.
    fn read_audit_log(ReadAuditLogRequest) -> Call<ReadAuditLogResponse>
        = "ExportService/ReadAuditLog";

    /// Reads a part of a segment file of an issuance log.
    fn read_log_segment(ReadLogSegmentRequest) -> Call<ReadLogSegmentResponse>
        = "ExportService/ReadLogSegment";

    /// Reports an exporter's progress to the node.
    fn report_exporter(ReportExporterRequest) -> Call<ReportExporterResponse>
        = "ExportService/ReportExporter";
}
