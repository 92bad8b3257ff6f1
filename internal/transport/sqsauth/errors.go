package sqsauth

import (
	"crypto/sha256"
	"encoding/base64"
	"fmt"
	"net/http"

	"github.com/spillway-mq/spillway/internal/transport/sqsapi"
)

// Codes and statuses are the common errors of SQS's reference. Texts are those of AWS, down to a blank at the end, but quote no part
// of the Authorization header: a secret that was given in the place of the ID would end up in the client's log.

const namespace = "com.amazon.coral.service#"

func refusal(status int, typ, code, message string) error {
	return &sqsapi.Error{Status: status, Type: namespace + typ, Code: code, Message: message}
}

func unsigned() error {
	return refusal(http.StatusForbidden, "MissingAuthenticationTokenException", "MissingAuthenticationToken", "Request is missing Authentication Token")
}

func unknownKey() error {
	return refusal(http.StatusForbidden, "UnrecognizedClientException", "InvalidClientTokenId", "The security token included in the request is invalid.")
}

func mismatch(format string, args ...any) error {
	return refusal(http.StatusForbidden, "InvalidSignatureException", "SignatureDoesNotMatch", fmt.Sprintf(format, args...))
}

func incomplete(message string) error {
	return refusal(http.StatusBadRequest, "IncompleteSignatureException", "IncompleteSignature", message)
}

func malformedQuery() error {
	return refusal(http.StatusNotFound, "MalformedQueryString", "MalformedQueryString", "The query string contains a syntax error.")
}

// checkComplete names all fields that a signature lacks. It has no header if it is in the query.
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
