package s3blob_test

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"slices"
	"testing"

	"github.com/spillway-mq/spillway/internal/store/blob/s3blob"
)

// TestListResumesAcrossEmptyPages checks that List returns empty pages, and that their cursors work with a new Store.
func TestListResumesAcrossEmptyPages(t *testing.T) {
	const (
		object = "<Contents><Key>%s</Key></Contents>"
		more   = "<IsTruncated>true</IsTruncated><NextContinuationToken>%s</NextContinuationToken>"
	)
	pages := map[string]string{ // by start-after or continuation-token
		"":     fmt.Sprintf(more, "t1"),
		"t1":   fmt.Sprintf(object+more, "k/a", "unused"),
		"k/a":  fmt.Sprintf(more, "expired"),
		"t2":   fmt.Sprintf(more, "t3+="),
		"t3+=": fmt.Sprintf(object, "k/b"),
	}
	requests := make(chan string, 20)
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		position := r.URL.Query().Get("start-after") + r.URL.Query().Get("continuation-token")
		requests <- position
		if position == "expired" {
			pages["k/a"] = fmt.Sprintf(more, "t2")
			http.Error(w, "<Error><Code>InvalidArgument</Code></Error>", http.StatusBadRequest)
			return
		}
		_, _ = fmt.Fprintf(w, "<ListBucketResult>%s</ListBucketResult>", pages[position])
	}))
	defer server.Close()
	var keys []string
	calls := 0
	for after, more := "", true; more; calls++ {
		store := newStore(t, endpoint{url: server.URL, key: "test", secret: "test"}.client(nil), "bucket", s3blob.Options{})
		page, err := store.List(t.Context(), "k/", after, 10)
		if err != nil || calls == 10 {
			t.Fatalf("call %d: %v", calls, err)
		}
		for _, o := range page.Objects {
			keys = append(keys, o.Key)
		}
		after, more = page.Next(), page.More
	}
	close(requests)
	var got []string
	for position := range requests {
		got = append(got, position)
	}
	if want := []string{"", "t1", "k/a", "expired", "k/a", "t2", "t3+="}; !slices.Equal(got, want) || calls != 6 || !slices.Equal(keys, []string{"k/a", "k/b"}) {
		t.Errorf("%d calls listed %q with the requests %q, want 6 calls and %q", calls, keys, got, want)
	}
}
