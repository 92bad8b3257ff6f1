package client

import (
	"errors"
	"math/big"
	"net/netip"
	"testing"
	"time"
)

func TestValueThatJSONWouldEmptyIsRefused(t *testing.T) {
	t.Parallel()
	type private struct{ n int }
	type public struct{ N int }
	empty := map[string]int{}
	for name, row := range map[string]struct {
		value   any
		refused bool
	}{
		"unexported fields":   {private{1}, true},
		"an error":            {errors.New("failed"), true},
		"at any depth":        {map[string]any{"a": []any{struct{ P *private }{&private{1}}}}, true},
		"an error in a field": {struct{ Err error }{errors.New("failed")}, true},
		"a set":               {map[string]struct{}{"a": {}}, false},
		"nothing to lose":     {private{}, false},
		"marshalers":          {[]any{empty, time.Unix(1, 0), big.NewInt(1), netip.IPv6Loopback()}, false},
		"promoted fields":     {[]any{empty, struct{ public }{public{1}}}, false},
		"an ignored field": {struct {
			P private `json:"-"`
		}{private{1}}, false},
	} {
		if encoded, err := encodeValue(row.value); (err != nil) != row.refused {
			t.Errorf("%s: got %s and %v", name, encoded, err)
		}
	}
}
