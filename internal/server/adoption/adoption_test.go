package adoption_test

import (
	"strings"
	"testing"

	"github.com/aws/aws-sdk-go-v2/service/dynamodb"

	"github.com/spillway-mq/spillway/internal/aws/deployed"
	"github.com/spillway-mq/spillway/internal/server/adoption"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/store/storeformat"
	"github.com/spillway-mq/spillway/tests/support/fakestores"
	"github.com/spillway-mq/spillway/tests/support/seed"
)

// Whether a deployment's bucket has a chosen store.
const withToken, withoutToken = true, false

// newAccount has the deployments "live" and "other", whose buckets have the same names, and two copies of the table "live".
func newAccount(t *testing.T, hasToken bool) *fakestores.Account {
	a := fakestores.New(t)
	if hasToken {
		a.Deploy("live", "live")
	} else {
		a.DeployWithoutToken("live", "live")
	}
	a.Deploy("other", "other")
	a.Copy("live", "copy")
	a.Copy("live", "second-copy")
	return a
}

func creatorOf(table, bucket string) *deployed.Stack {
	return &deployed.Stack{Name: "Spillway", Table: table, Bucket: bucket}
}

func adopterOf(table, bucket string) *deployed.Stack {
	s := creatorOf(table, bucket)
	s.Settings = map[string]string{"table": table, "bucket": bucket}
	return s
}

func plan(t *testing.T, a *fakestores.Account, current *deployed.Stack, table, bucket string) (*adoption.Switch, error) {
	return adoption.Plan(t.Context(), deployed.In(a.Config), current, map[string]string{"table": table, "bucket": bucket})
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func TestPlanValidatesTheStores(t *testing.T) {
	t.Parallel()
	describe := func(description string) func(*fakestores.Account) {
		return func(a *fakestores.Account) { a.Describe("copy", description) }
	}
	newerFormat := func(a *fakestores.Account) {
		put := meta.Put{Record: &record.Format{Number: storeformat.Reads + 1}, Version: meta.NewVersion(seed.IDs(t))}
		_, err := a.Open("copy", "live").Meta.Apply(t.Context(), put)
		must(t, err)
	}
	for name, tc := range map[string]struct {
		prepare func(*fakestores.Account)
		bucket  string
		// refusal is for a stack that does not use the stores yet. One that does gets notice instead, if that is set.
		refusal, notice string
	}{
		"a table that is being restored": {
			prepare: describe(`{"TableStatus":"CREATING","RestoreSummary":{"RestoreInProgress":true}}`), refusal: "still being restored",
		},
		"an archived table":             {prepare: describe(`{"TableStatus":"ARCHIVED"}`), refusal: "its status is ARCHIVED"},
		"a table that is being updated": {prepare: describe(`{"TableStatus":"UPDATING"}`)},
		"another table's bucket":        {prepare: func(*fakestores.Account) {}, bucket: "other", refusal: "are in another bucket"},
		"a newer format":                {prepare: newerFormat, refusal: "reads only formats up to"},
		"no right to read the table": {
			prepare: func(a *fakestores.Account) { a.Deny("Query", "GetItem") }, refusal: "needs dynamodb:Query", notice: "could not verify",
		},
		"no right to read the bucket": {
			prepare: func(a *fakestores.Account) { a.Deny("GET") }, refusal: "s3:ListBucket and GetObject", notice: "could not verify",
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			a, bucket := newAccount(t, withToken), tc.bucket
			if bucket == "" {
				bucket = "live"
			}
			tc.prepare(a)
			for _, current := range []*deployed.Stack{{}, creatorOf("live", "live"), adopterOf("copy", bucket)} {
				s, err := plan(t, a, current, "copy", bucket)
				switch {
				case tc.refusal == "":
					must(t, err)
				case tc.notice != "" && current.Table == "copy":
					must(t, err)
					if !strings.Contains(strings.Join(s.Notices, "\n"), tc.notice) {
						t.Errorf("got the notices %q, want %q", s.Notices, tc.notice)
					}
				case err == nil || !strings.Contains(err.Error(), tc.refusal):
					t.Errorf("a stack on table %q gets the error %v, want %q", current.Table, err, tc.refusal)
				}
			}
		})
	}
}

func TestSwitchToACopy(t *testing.T) {
	t.Parallel()
	const closed = "takes nothing over, so the stack deletes no objects: the deletion gate is closed"
	for name, tc := range map[string]struct {
		hasToken       bool
		current        *deployed.Stack
		renews         bool
		chosen, notice string
	}{
		"a restore":                         {withToken, creatorOf("live", "live"), true, "table copy", "table copy takes over bucket live"},
		"a restore of an adopted table":     {withToken, adopterOf("live", "live"), true, "table copy", "table copy takes over bucket live"},
		"a restore without a token":         {withoutToken, creatorOf("live", "live"), true, "table copy", "spillway restore --stack Spillway"},
		"a second stack":                    {withToken, &deployed.Stack{}, false, "table live", closed},
		"a second stack that had its store": {withToken, creatorOf("other", "other"), false, "table live", closed},
		"a second stack on the next copy":   {withToken, adopterOf("second-copy", "live"), true, "table live", closed},
		"an upgrade of a second stack":      {withToken, adopterOf("copy", "live"), false, "table live", closed},
		"a second stack without a token":    {withoutToken, &deployed.Stack{}, false, "", closed},
		"an upgrade without a token":        {withoutToken, adopterOf("copy", "live"), false, "", "run once: spillway takeover --aws --table copy --bucket live"},
		"the next copy without a token":     {withoutToken, adopterOf("second-copy", "live"), true, "", closed},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			a := newAccount(t, tc.hasToken)
			epoch, chosen := a.Epoch("live", "live"), a.Chosen("live", "live")
			s, err := plan(t, a, tc.current, "copy", "live")
			must(t, err)
			if !strings.Contains(strings.Join(s.Notices, "\n"), tc.notice) || a.Epoch("copy", "live") != epoch {
				t.Errorf("got the notices %q, want %q and no change", s.Notices, tc.notice)
			}

			must(t, s.Prepare(t.Context(), func(string) {}))
			if renewed := a.Epoch("copy", "live") > epoch; renewed != tc.renews || a.Epoch("live", "live") != epoch {
				t.Errorf("the copy has new segments: %t, want %t, and none for the original", renewed, tc.renews)
			}
			must(t, s.Complete(t.Context(), tc.current.Table+"-still", func(string) {}))
			if got := a.Chosen("live", "live"); got != chosen {
				t.Errorf("%q is chosen although the stack has not switched", got)
			}
			must(t, s.Complete(t.Context(), "copy", func(string) {}))
			if got := a.Chosen("live", "live"); got != tc.chosen {
				t.Errorf("%q is chosen, want %q", got, tc.chosen)
			}
		})
	}
}

func TestTakeoverNamesTheKeyOfTheStack(t *testing.T) {
	t.Parallel()
	const key = "arn:aws:kms:eu-west-1:111122223333:key/k"
	a := newAccount(t, withToken)
	a.DemandKey(key)
	settings := map[string]string{"table": "copy", "bucket": "live", deployed.KeySetting: key}
	for _, current := range []*deployed.Stack{{}, creatorOf("live", "live")} {
		s, err := adoption.Plan(t.Context(), deployed.In(a.Config), current, settings)
		must(t, err)
		if notices := strings.Join(s.Notices, "\n"); !strings.Contains(notices, " --kms-key "+key) {
			t.Errorf("the advised takeover lacks the key: %s", notices)
		}
		must(t, s.Prepare(t.Context(), func(string) {}))
		must(t, s.Complete(t.Context(), "copy", func(string) {}))
	}
	if got := a.Chosen("live", "live"); got != "table copy" {
		t.Errorf("%q is chosen", got)
	}
}

func TestSwitchToCopiesOfBoth(t *testing.T) {
	t.Parallel()
	a := newAccount(t, withToken)
	from, to := a.Open("live", "live").Blob, a.Open("copy", "backups").Blob
	for o, err := range blob.Objects(t.Context(), from, blob.PrefixSegments) {
		must(t, err)
		data, err := from.Get(t.Context(), o.Key, blob.Span{}, nil)
		must(t, err)
		_, err = to.Put(t.Context(), o.Key, strings.NewReader(string(data)), blob.Expected{Size: int64(len(data))})
		must(t, err)
	}
	s, err := plan(t, a, creatorOf("live", "live"), "copy", "backups")
	must(t, err)
	must(t, s.Complete(t.Context(), "copy", func(string) {}))
	if own, original := a.Chosen("copy", "backups"), a.Chosen("live", "live"); own != "table copy" || original != "table live" {
		t.Errorf("the copied bucket belongs to %q, and the original to %q", own, original)
	}
}

func TestRestoreOfADeletedTable(t *testing.T) {
	t.Parallel()
	a := newAccount(t, withToken)
	_, err := dynamodb.NewFromConfig(a.Config).DeleteTable(t.Context(), &dynamodb.DeleteTableInput{TableName: new("live")})
	must(t, err)
	account := deployed.In(a.Config)
	must(t, account.CheckBucketDeletable(t.Context(), "live", "live")) // as after an interrupted removal

	s, err := plan(t, a, creatorOf("live", "live"), "copy", "live")
	must(t, err)
	must(t, s.Complete(t.Context(), "copy", func(string) {}))
	if err := account.CheckBucketDeletable(t.Context(), "live", "live"); err == nil || !strings.Contains(err.Error(), "belongs to table copy") {
		t.Errorf("deleting the bucket with the lost table gives %v", err)
	}
}

func TestStackMayDeleteTheBucketThatItCreatedWithoutATakeover(t *testing.T) {
	t.Parallel()
	a := newAccount(t, withoutToken)
	account := deployed.In(a.Config)
	must(t, account.CheckBucketDeletable(t.Context(), "live", "live"))
	if err := account.CheckBucketDeletable(t.Context(), "copy", "live"); err == nil || !strings.Contains(err.Error(), "no store has been chosen") {
		t.Errorf("deleting a bucket that another table has claimed gives %v", err)
	}
}

func TestFailedStepsSayWhatIsLeft(t *testing.T) {
	t.Parallel()
	a := newAccount(t, withToken)
	s, err := plan(t, a, creatorOf("live", "live"), "copy", "live")
	must(t, err)
	a.Deny("PutItem", "UpdateItem", "TransactWriteItems")
	if err := s.Prepare(t.Context(), func(string) {}); err == nil || !strings.Contains(err.Error(), "the stack was not changed") {
		t.Errorf("Prepare returns %v", err)
	}
	const command = "spillway takeover --aws --table copy --bucket live"
	if err := s.Complete(t.Context(), "copy", func(string) {}); err == nil || !strings.Contains(err.Error(), command) {
		t.Errorf("Complete returns %v", err)
	}
}
