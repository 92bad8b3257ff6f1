package blob_test

import (
	"context"
	"errors"
	"slices"
	"testing"

	"github.com/spillway-mq/spillway/internal/store/blob"
)

var errNoPage = errors.New("no such page")

// pagedStore has a page for each prefix and cursor, and fails for all others.
type pagedStore struct {
	blob.Store
	pages map[[2]string]blob.Page
}

func (s pagedStore) List(_ context.Context, prefix, after string, _ int) (blob.Page, error) {
	if page, ok := s.pages[[2]string{prefix, after}]; ok {
		return page, nil
	}
	return blob.Page{}, errNoPage
}

func TestObjects_ContinuesAfterEmptyPagesAndStopsAtAnError(t *testing.T) {
	store := pagedStore{pages: map[[2]string]blob.Page{
		{"a/", ""}:       {Objects: []blob.Info{{Key: "a/1"}, {Key: "a/2"}}, More: true},
		{"a/", "a/2"}:    {More: true, Resume: "resume"},
		{"a/", "resume"}: {Objects: []blob.Info{{Key: "a/3"}}},
		{"b/", ""}:       {Objects: []blob.Info{{Key: "b/1"}}, More: true},
		{"c/", ""}:       {Objects: []blob.Info{{Key: "c/1"}}},
	}}
	var got []string
	for info, err := range blob.Objects(t.Context(), store, "a/", "b/", "c/") {
		if err != nil {
			info.Key = err.Error()
		}
		got = append(got, info.Key)
	}
	if want := []string{"a/1", "a/2", "a/3", "b/1", errNoPage.Error()}; !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}

	var errs []error
	for _, err := range blob.Pages(t.Context(), store, "b/", "c/") {
		errs = append(errs, err)
	}
	if want := []error{nil, errNoPage}; !slices.Equal(errs, want) {
		t.Errorf("the pages have the errors %v, want %v", errs, want)
	}
}
