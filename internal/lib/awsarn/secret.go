package awsarn

import "regexp"

// SecretPattern matches the complete ARN of a secret. A partial ARN would not match in an IAM policy.
const SecretPattern = `arn:[a-z-]+:secretsmanager:[a-z0-9-]+:[0-9]{12}:secret:[A-Za-z0-9/_+=.@-]+-[A-Za-z0-9]{6}` // #nosec G101 -- a pattern

// IsSecret reports whether text is the complete ARN of a secret.
func IsSecret(text string) bool {
	return regexp.MustCompile("^" + SecretPattern + "$").MatchString(text)
}
