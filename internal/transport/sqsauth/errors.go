package sqsauth

import (
	"crypto/sha256"
	"encoding/base64"
	"fmt"
	"net/http"

	"github.com/spillway-mq/spillway/internal/transport/awsapi"
)

// The codes and statuses are the common errors in the SQS API reference. The texts are those of AWS, including trailing
// spaces, but they quote no part of the Authorization header: a secret that was passed as the key ID would end up in
// the client's log.

const namespace = "com.amazon.coral.service#"

func sqsError(status int, typ, code, message string) error {
	return &awsapi.Error{Status: status, Type: namespace + typ, Code: code, Message: message}
}

func unsigned() error {
	return sqsError(http.StatusForbidden, "MissingAuthenticationTokenException", "MissingAuthenticationToken", "Request is missing Authentication Token")
}

func unknownKey() error {
	return sqsError(http.StatusForbidden, "UnrecognizedClientException", "InvalidClientTokenId", "The security token included in the request is invalid.")
}

func mismatch(format string, args ...any) error {
	return sqsError(http.StatusForbidden, "InvalidSignatureException", "SignatureDoesNotMatch", fmt.Sprintf(format, args...))
}

func incomplete(message string) error {
	return sqsError(http.StatusBadRequest, "IncompleteSignatureException", "IncompleteSignature", message)
}

func malformedQuery() error {
	return sqsError(http.StatusNotFound, "MalformedQueryString", "MalformedQueryString", "The query string contains a syntax error.")
}

// checkComplete returns an error that names all fields missing from a signature. header is empty if the signature is in
// the query.
func checkComplete(fields map[string]string, header string) error {
	var text string
	for _, name := range []string{"Credential", "Signature", "SignedHeaders", "Date"} {
		switch {
		case fields[name] != "":
		case header == "":
			text += "AWS query-string parameters must include 'X-Amz-" + name + "'. "
		case name == "Date":
			text += "Authorization header requires existence of either a 'X-Amz-Date' or a 'Date' header. "
		default:
			text += "Authorization header requires '" + name + "' parameter. "
		}
	}
	switch {
	case text == "":
		return nil
	case header == "":
		return incomplete(text + "Re-examine the query-string parameters.")
	}
	sum := sha256.Sum256([]byte(header))
	return incomplete(text + "(Hashed with SHA-256 and encoded with Base64) Authorization=" + base64.StdEncoding.EncodeToString(sum[:]))
}
