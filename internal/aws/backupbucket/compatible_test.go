//go:build unix

package backupbucket

import (
	"bytes"
	"crypto/md5"
	"encoding/base64"
	"io"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/fakes3"
)

func respondError(w http.ResponseWriter, status int, code string) {
	http.Error(w, "<Error><Code>"+code+"</Code></Error>", status)
}

// googleViolation follows github.com/aws/aws-sdk-go-v2/issues/1816, github.com/afreidah/s3-orchestrator/pull/229 and
// github.com/milvus-io/milvus-storage/pull/480.
func googleViolation(r *http.Request, _ []byte) string {
	for _, header := range []string{"accept-encoding", "amz-sdk-", "x-amz-checksum-"} {
		if strings.Contains(r.Header.Get("Authorization"), header) {
			return "signs " + header
		}
	}
	switch {
	case r.URL.Query().Has("x-id"):
		return "has x-id"
	case r.Header.Get("Accept-Encoding") != "identity":
		return "allows a compressed response"
	}
	return ""
}

// oracleViolation follows github.com/activepieces/activepieces/issues/14110.
func oracleViolation(r *http.Request, body []byte) string {
	switch sum := md5.Sum(body); {
	case r.ContentLength < 0, r.Header.Get("Content-Encoding") != "", strings.HasPrefix(r.Header.Get("X-Amz-Content-Sha256"), "STREAMING"):
		return "is chunked"
	case len(body) > 0 && r.Header.Get("Content-MD5") != base64.StdEncoding.EncodeToString(sum[:]):
		return "has no valid Content-MD5"
	}
	return ""
}

func TestRequestsMeetTheRestrictionsOfOtherStores(t *testing.T) {
	for name, violation := range map[string]func(*http.Request, []byte) string{"Google": googleViolation, "Oracle": oracleViolation} {
		t.Run(name, func(t *testing.T) {
			handler, _ := fakes3.New(t)
			testFiles(t, fakes3.Serve(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				body, _ := io.ReadAll(r.Body)
				if problem := violation(r, body); problem != "" {
					t.Errorf("%s %s %s", r.Method, r.URL, problem)
				}
				r.Body = io.NopCloser(bytes.NewReader(body))
				handler.ServeHTTP(w, r)
			})), 1000)
		})
	}
}

func TestDeleteFallsBackToSingleRequests(t *testing.T) {
	for _, refusal := range []struct {
		status int
		code   string
	}{{501, "NotImplemented"}, {400, "NotImplemented"}, {400, "InvalidArgument"}, {405, "MethodNotAllowed"}} {
		var mu sync.Mutex
		var requests []string
		b := open(t, fakes3.Serve(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			mu.Lock()
			defer mu.Unlock()
			key := strings.Trim(strings.TrimPrefix(r.URL.Path, "/backups"), "/")
			requests = append(requests, r.Method+" "+key)
			switch key {
			case "":
				respondError(w, refusal.status, refusal.code)
			case "missing":
				respondError(w, http.StatusNotFound, "NoSuchKey")
			case "locked":
				respondError(w, http.StatusForbidden, "AccessDenied")
			}
		})), "")
		must(t, b.Delete(t.Context(), "missing", "file"))
		if err := b.Delete(t.Context(), "locked", "file"); !queue.Is(err, queue.KindDenied) {
			t.Errorf("%v: deleting a locked file returned %v", refusal, err)
		}
		if want := []string{"POST ", "DELETE missing", "DELETE file", "POST ", "DELETE locked"}; !slices.Equal(requests, want) {
			t.Errorf("%v: got the requests %q, want %q", refusal, requests, want)
		}
	}
}
