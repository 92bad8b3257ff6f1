package doctor_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/doctor"
)

const keyPrefix = "arn:aws:kms:eu-west-1:111122223333:key/"

// encrypted returns the facts of a stack with the key "new" and the previous key "old", whose stores both use key.
func encrypted(key string) *doctor.Facts {
	f := healthy()
	stack := &f.Stack.Value
	stack.HasSettings, stack.CreatedStore = true, true
	stack.Key, stack.Keys = keyPrefix+"new", []string{keyPrefix + "new", keyPrefix + "old"}
	f.Table.Value.KMSKey, f.BucketKey = key, key
	return f
}

func TestKeysOfStoresAreComparedWithSettings(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		key    string
		change func(*doctor.Stack)
		fix    string
	}{
		"the current key":   {key: keyPrefix + "new"},
		"its ID":            {key: "new"},
		"an unknown key":    {key: keyPrefix + "other", fix: "previousKmsKeys"},
		"a previous key":    {key: keyPrefix + "old", fix: "drift"},
		"no key":            {fix: "drift"},
		"a reused store":    {keyPrefix + "old", func(s *doctor.Stack) { s.CreatedStore = false }, "yourself"},
		"no key for logs":   {keyPrefix + "old", func(s *doctor.Stack) { s.CreatedStore, s.Key = false, "" }, ""},
		"in a user's stack": {keyPrefix + "other", func(s *doctor.Stack) { s.HasSettings = false }, ""},
	} {
		f, found := encrypted(c.key), 0
		if c.change != nil {
			c.change(&f.Stack.Value)
		}
		for _, got := range doctor.Examine(f) {
			if !strings.HasSuffix(got.Check, ".encryption") {
				continue
			}
			found++
			if (got.Status == doctor.OK) != (c.fix == "") || !strings.Contains(got.Fix, c.fix) {
				t.Errorf("%s: got %+v, want the fix %q", name, got, c.fix)
			}
		}
		if found != 2 {
			t.Errorf("%s: got %d findings, want one for each store", name, found)
		}
	}
}

func TestKeyRights(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		facts *doctor.Facts
		fn    doctor.Function
		want  string
	}{
		{healthy(), doctor.Produce, "[]"},
		{encrypted(keyPrefix + "new"), doctor.Produce, "[{new dynamodb [Decrypt]} {new s3 [Decrypt GenerateDataKey]} {old s3 [Decrypt]}]"},
		{encrypted(keyPrefix + "old"), doctor.Produce, "[{old dynamodb [Decrypt]} {new s3 [Decrypt GenerateDataKey]} {old s3 [Decrypt]}]"},
		{encrypted(keyPrefix + "other"), doctor.Leader, "[{new s3 [Decrypt]} {old s3 [Decrypt]} {other s3 [Decrypt]}]"},
	} {
		got := strings.NewReplacer(keyPrefix, "", "kms:", "").Replace(fmt.Sprint(doctor.KeyRightsOf(c.facts, c.fn)))
		if got != c.want {
			t.Errorf("%s: got %s, want %s", c.fn, got, c.want)
		}
	}
}
