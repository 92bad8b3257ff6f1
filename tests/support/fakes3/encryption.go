package fakes3

import (
	"io"
	"net/http"
	"strings"
)

const (
	algorithmHeader = "X-Amz-Server-Side-Encryption"
	keyHeader       = "X-Amz-Server-Side-Encryption-Aws-Kms-Key-Id"
)

// DemandKey wraps an S3 handler in a policy that denies the creation of an object unless the request's signed headers name
// kmsKey. If kmsKey is empty, it denies every request that names an encryption, which would override the bucket's own.
func DemandKey(inner http.Handler, kmsKey string) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		query := r.URL.Query()
		isObject := strings.Contains(strings.Trim(r.URL.Path, "/"), "/")
		creates := isObject && (r.Method == http.MethodPut && !query.Has("uploadId") || r.Method == http.MethodPost && query.Has("uploads"))
		algorithm, key := r.Header.Get(algorithmHeader), r.Header.Get(keyHeader)
		signed := query.Get("X-Amz-SignedHeaders") + r.Header.Get("Authorization")
		namesKey := algorithm == "aws:kms" && key == kmsKey && strings.Contains(signed, strings.ToLower(algorithmHeader+";"+keyHeader))
		switch named := algorithm != "" || key != ""; {
		case !creates && named:
			refuse(w, r, http.StatusBadRequest, "InvalidArgument", "this operation takes no encryption headers")
		case creates && (kmsKey == "" && named || kmsKey != "" && !namesKey):
			refuse(w, r, http.StatusForbidden, "AccessDenied", "not authorized to perform: s3:PutObject with an explicit deny in a resource-based policy")
		default:
			inner.ServeHTTP(w, r)
		}
	})
}

func refuse(w http.ResponseWriter, r *http.Request, status int, code, message string) {
	_, _ = io.Copy(io.Discard, r.Body) // a client that is cut off while it sends would not see the response
	w.WriteHeader(status)
	_, _ = io.WriteString(w, "<Error><Code>"+code+"</Code><Message>"+message+"</Message></Error>")
}
