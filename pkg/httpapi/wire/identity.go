package wire

// Identity tells a caller its own rights.
type Identity struct {
	// Authentication is one of the Authentication constants.
	Authentication string `json:"authentication"`
	// Name is the name of the caller's token, if it has one. At a function URL it is the caller's ARN.
	Name string `json:"name,omitempty"`
	// Rights and Prefixes describe one grant. If there are Grants, the caller may do more than these two fields say.
	Rights []string `json:"rights"`
	// Prefixes, if there are any, limit the rights to topics whose names begin with one of them.
	Prefixes []string `json:"prefixes,omitempty"`
	// Operations lists the operationIds of docs/openapi.yaml that the caller may use for at least some topics.
	Operations []string `json:"operations"`
	// Grants lists all of the caller's permissions, unless Rights and Prefixes already do.
	Grants []Grant `json:"grants,omitempty"`
}

// Grant gives rights on the topics that have one of the Names or begin with one of the Prefixes. Without either, it applies to
// all topics.
type Grant struct {
	Rights   []string `json:"rights"`
	Prefixes []string `json:"prefixes,omitempty"`
	Names    []string `json:"names,omitempty"`
	// Operations lists the operationIds that the rights permit.
	Operations []string `json:"operations"`
}

// The values of Identity.Authentication.
const (
	// AuthenticationNone means that the server has no tokens, and permits everything.
	AuthenticationNone = "none"
	// AuthenticationToken means that the caller has sent a bearer token.
	AuthenticationToken = "token"
	// AuthenticationIAM means that AWS checks each request against the caller's IAM policies. The server cannot see those,
	// so it reports all rights. At a function URL, a caller that depends on grants gets the operations that its grants
	// permit, and the weakest right that includes them.
	AuthenticationIAM = "iam"
)
