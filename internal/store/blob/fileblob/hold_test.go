package fileblob

import (
	"strings"
	"testing"
	"testing/synctest"

	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/tests/support/faketime"
)

func TestHoldDelaysOnlyDeletionsAndPlainFiles(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		s := openStore(t, t.TempDir(), Options{})
		put := func(key string) error {
			_, err := s.Put(t.Context(), key, strings.NewReader("x"), blob.Expected{Size: 1})
			return err
		}
		release, err := s.Hold(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		ended := make(chan error, 3)
		go func() { ended <- s.Delete(t.Context(), "uploads/a") }()
		go func() { ended <- put("files/t/a.parquet") }()
		synctest.Wait()
		if len(ended) > 0 {
			t.Errorf("%d calls did not wait", len(ended))
		}
		ended <- put("uploads/b")
		release()
		for range cap(ended) {
			if err := <-ended; err != nil {
				t.Error(err)
			}
		}
	})
}
