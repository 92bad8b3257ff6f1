package wire

// The values of Problem.Code in Overview.Problems.
const (
	// ProblemBackupBehind means that the continuous backup of a data folder lacks changes that it should have by now.
	ProblemBackupBehind = "backup_behind"
	// ProblemBackupForeign means that nothing is backed up, because the bucket has the backup of another data folder.
	ProblemBackupForeign = "backup_foreign"
	// ProblemBackupConflict means that another server has written its backup to the same bucket and prefix.
	ProblemBackupConflict = "backup_conflict"
	// ProblemBackupIncomplete means that the continuous backup lacks objects that are damaged in the data folder.
	ProblemBackupIncomplete = "backup_incomplete"
	// ProblemBackupCleanupFailing means that the old files of the continuous backup cannot be deleted.
	ProblemBackupCleanupFailing = "backup_cleanup_failing"
	// ProblemCertificateInvalid means that the server's TLS certificate, or an issuer in its chain, has expired or is not valid yet.
	ProblemCertificateInvalid = "certificate_invalid"
	// ProblemCertificateExpiring means that the server's TLS certificate, or an issuer in its chain, is about to expire.
	ProblemCertificateExpiring = "certificate_expiring"
	// ProblemDeliveriesHeld means that the storage is a copy, which holds back its triggers, SNS deliveries and outboxes.
	ProblemDeliveriesHeld = "deliveries_held"
	// ProblemDiskFull means that the disk of a data folder has only its reserve left, so that sends are refused.
	ProblemDiskFull = "disk_full"
	// ProblemDiskNearlyFull means that the disk of a data folder has little space left above its reserve.
	ProblemDiskNearlyFull = "disk_nearly_full"
	// ProblemFailoverLoss means that a failover of the database has lost acknowledged messages within the last day.
	ProblemFailoverLoss = "failover_loss"
	// ProblemGateClosed means that nothing is deleted from the bucket until an operator lets the table or database take over.
	// That is the state of a restored or copied one.
	ProblemGateClosed = "gate_closed"
	// ProblemGateWaiting means that nothing has been deleted from the bucket for hours, because the database keeps restarting.
	ProblemGateWaiting = "gate_waiting"
	// ProblemReloadFailed means that the server could not apply its configuration file, or a secret or certificate file.
	ProblemReloadFailed = "reload_failed"
	// ProblemWorkOverdue means that background work, such as delayed messages, schedules or compaction, is long past its time.
	ProblemWorkOverdue = "work_overdue"
	// ProblemOutboxUnavailable means that the server cannot use an outbox, for example because its database is unreachable.
	ProblemOutboxUnavailable = "outbox_unavailable"
	// ProblemOutboxStopped means that an outbox and the storage disagree about what was sent, as after a failover or a restore.
	ProblemOutboxStopped = "outbox_stopped"
	// ProblemOutboxStalled means that a row of an outbox has waited for more than a minute.
	ProblemOutboxStalled = "outbox_stalled"
	// ProblemOutboxRejected means that an outbox has rows that could not be sent.
	ProblemOutboxRejected = "outbox_rejected"
	// ProblemOutboxRepeats means that an outbox has continued within the last day although its database had lost writes.
	ProblemOutboxRepeats = "outbox_repeats"
	// ProblemOutboxOutdated means that an outbox has an older version of the SQL than the server can install.
	ProblemOutboxOutdated = "outbox_outdated"
)
