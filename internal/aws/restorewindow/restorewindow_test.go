package restorewindow_test

import (
	"io"
	"net/http"
	"net/http/httptest"
	"strconv"
	"strings"
	"testing"

	"github.com/aws/aws-sdk-go-v2/aws"
	dynamotypes "github.com/aws/aws-sdk-go-v2/service/dynamodb/types"
	"github.com/aws/aws-sdk-go-v2/service/s3"

	"github.com/spillway-mq/spillway/internal/aws/restorewindow"
)

const forever = restorewindow.Forever

func rule(id, filter, action string) string {
	return "<Rule><ID>" + id + "</ID><Status>Enabled</Status><Filter>" + filter + "</Filter>" + action + "</Rule>"
}

func expire(days int) string {
	return "<NoncurrentVersionExpiration><NoncurrentDays>" + strconv.Itoa(days) + "</NoncurrentDays></NoncurrentVersionExpiration>"
}

func transition(class string) string {
	return "<NoncurrentVersionTransition><NoncurrentDays>2</NoncurrentDays><StorageClass>" + class + "</StorageClass></NoncurrentVersionTransition>"
}

// readBucket reads a bucket with the given versioning status. lifecycle is its rules in XML, or the code of an error.
func readBucket(t *testing.T, versioning, lifecycle string) (restorewindow.Bucket, error) {
	t.Helper()
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch {
		case r.URL.Query().Has("versioning"):
			_, _ = io.WriteString(w, "<VersioningConfiguration><Status>"+versioning+"</Status></VersioningConfiguration>")
		case strings.HasPrefix(lifecycle, "<"):
			_, _ = io.WriteString(w, "<LifecycleConfiguration>"+lifecycle+"</LifecycleConfiguration>")
		default:
			w.WriteHeader(http.StatusBadRequest)
			_, _ = io.WriteString(w, "<Error><Code>"+lifecycle+"</Code></Error>")
		}
	}))
	defer server.Close()
	client := s3.New(s3.Options{Region: "eu-west-1", BaseEndpoint: &server.URL, UsePathStyle: true, Credentials: aws.AnonymousCredentials{}})
	return restorewindow.ReadBucket(t.Context(), client, "bucket")
}

func TestBucketWindowFollowsTheRulesForSpillwaysObjects(t *testing.T) {
	t.Parallel()
	week := rule("week", "", expire(7))
	justWeek := restorewindow.Bucket{Days: 7, Rule: "week", BilledDays: 7}
	shortened := restorewindow.Bucket{Days: 2, Rule: "short", BilledDays: 7}
	for name, c := range map[string]struct {
		lifecycle string
		want      restorewindow.Bucket
	}{
		"no rules":               {"NoSuchLifecycleConfiguration", restorewindow.Bucket{Days: forever, BilledDays: forever}},
		"one rule":               {week, justWeek},
		"the shortest rule wins": {rule("month", "", expire(30)) + week, justWeek},
		"a disabled rule":        {week + strings.Replace(rule("short", "", expire(2)), "Enabled", "Disabled", 1), justWeek},
		"another prefix":         {week + rule("short", "<Prefix>logs/</Prefix>", expire(2)), justWeek},
		"a tag":                  {week + rule("short", "<Tag><Key>a</Key><Value>b</Value></Tag>", expire(2)), justWeek},
		"current versions":       {week + rule("short", "", "<Expiration><Days>2</Days></Expiration>"), justWeek},
		"a readable class":       {week + rule("short", "", transition("GLACIER_IR")), justWeek},
		"an archive":             {week + rule("short", "", transition("DEEP_ARCHIVE")), shortened},
		"one of the prefixes":    {week + rule("short", "<Prefix>uploads/</Prefix>", expire(2)), shortened},
		"a part of a prefix":     {week + rule("short", "<And><Prefix>batches/0</Prefix></And>", expire(2)), shortened},
		"large objects":          {week + rule("short", "<ObjectSizeGreaterThan>9</ObjectSizeGreaterThan>", expire(2)), shortened},
		"the other prefixes are not covered": {
			"<Rule><ID>old</ID><Status>Enabled</Status><Prefix>seg</Prefix>" + expire(2) + "</Rule>",
			restorewindow.Bucket{Days: 2, Rule: "old", BilledDays: forever},
		},
	} {
		if got, err := readBucket(t, "Enabled", c.lifecycle); err != nil || got != c.want {
			t.Errorf("%s: got %+v, %v, want %+v", name, got, err, c.want)
		}
	}
}

func TestBucketWithoutVersioningHasNoWindow(t *testing.T) {
	t.Parallel()
	if got, err := readBucket(t, "Suspended", rule("week", "", expire(7))); err != nil || got != (restorewindow.Bucket{}) {
		t.Errorf("got %+v, %v, want no window", got, err)
	}
}

func TestUnreadableRulesAreAnError(t *testing.T) {
	t.Parallel()
	if got, err := readBucket(t, "Enabled", "AccessDenied"); err == nil {
		t.Errorf("got %+v, want an error", got)
	}
}

func TestTableDays(t *testing.T) {
	t.Parallel()
	const on, off = dynamotypes.PointInTimeRecoveryStatusEnabled, dynamotypes.PointInTimeRecoveryStatusDisabled
	for recovery, want := range map[*dynamotypes.PointInTimeRecoveryDescription]int{
		nil: 0,
		{PointInTimeRecoveryStatus: off, RecoveryPeriodInDays: aws.Int32(3)}: 0,
		{PointInTimeRecoveryStatus: on, RecoveryPeriodInDays: aws.Int32(3)}:  3,
		{PointInTimeRecoveryStatus: on}:                                      35,
	} {
		if got := restorewindow.TableDays(&dynamotypes.ContinuousBackupsDescription{PointInTimeRecoveryDescription: recovery}); got != want {
			t.Errorf("%+v: got %d days, want %d", recovery, got, want)
		}
	}
}
