package wire

// Notice says that an attribute of an SQS queue or an SNS topic is stored, but has no effect. Unlike a Problem, it says
// nothing about the health of a subscription, so no metric or health check counts it.
type Notice struct {
	// Code is one of the Notice constants. Later versions may add others.
	Code string `json:"code"`
	// Message explains the notice to people.
	Message string `json:"message"`
}

// The values of Notice.Code.
const (
	// NoticePolicyNotEnforced means that an access policy has a Deny statement, which denies nothing.
	NoticePolicyNotEnforced = "policy_not_enforced"
	// NoticeNotEncrypted means that a KMS key or SQS's own encryption is set, but encrypts nothing.
	NoticeNotEncrypted = "not_encrypted"
	// NoticeMonitoringIgnored means that an SNS topic has delivery status logging or active tracing, which record nothing.
	NoticeMonitoringIgnored = "monitoring_ignored"
)
