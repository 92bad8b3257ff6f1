package doctor

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"

	"github.com/spillway-mq/spillway/internal/lib/manual"
	"github.com/spillway-mq/spillway/internal/store/blob"
)

// tableKeys is the key schema that internal/store/meta/dynamometa requires.
const tableKeys = "pk:S HASH, sk:S RANGE"

func checkTable(f *Facts) []Finding {
	name := f.TableName
	c := check{"table", name}
	if t := f.Table.Failure; t != nil {
		return []Finding{c.unchecked(t, "dynamodb:DescribeTable", "check its name and region; a deleted table can be restored from its backup")}
	}
	t := f.Table.Value
	keys, protection := check{"table.keys", name}, check{"table.protection", name}
	return []Finding{
		c.expect(nil, "", t.Status == "ACTIVE", c.bad(Fail, "wait until it is active; if it is archived or its KMS key is missing, see the console", "is %s", t.Status), "active"),
		keys.expect(nil, "", t.Keys == tableKeys, keys.bad(Fail, "specify the name of a Spillway table", "not a Spillway table: its keys are %s, not %s", t.Keys, tableKeys), t.Keys),
		checkBilling(f),
		protection.expect(nil, "", t.DeletionProtection, protection.bad(Warn, updateTable(f, "--deletion-protection-enabled"), "deletion protection is off"), "deletion protection is on"),
		checkKey(f, check{"table.encryption", name}, t.KMSKey, "a key that DynamoDB owns"),
		checkTTL(f),
		checkRecovery(f),
		checkTableFormat(f),
	}
}

// updateTable returns the command that changes an option of the table.
func updateTable(f *Facts, option string) string {
	return fmt.Sprintf("aws dynamodb update-table --table-name %s %s", f.TableName, option)
}

func checkBilling(f *Facts) Finding {
	c, t := check{"table.billing", f.TableName}, f.Table.Value
	switch {
	case t.OnDemand:
		return c.ok("on demand")
	case f.Stack.Value.NeedsOnDemand:
		return c.bad(Warn, updateTable(f, "--billing-mode PAY_PER_REQUEST"), "provisioned capacity throttles traffic spikes")
	}
	return c.ok("provisioned: requests beyond %d read and %d write units are throttled", t.ReadUnits, t.WriteUnits)
}

func checkTTL(f *Facts) Finding {
	c := check{"table.ttl", f.TableName}
	fix := fmt.Sprintf("aws dynamodb update-time-to-live --table-name %s --time-to-live-specification Enabled=true,AttributeName=ttl", f.TableName)
	failure := c.bad(Fail, fix, "records do not expire: the table keeps growing")
	if f.TTL.Value != "" {
		failure = c.bad(Fail, "turn it off, then run: "+fix, "records expire by the attribute %q, not by ttl", f.TTL.Value)
	}
	return c.expect(f.TTL.Failure, "dynamodb:DescribeTimeToLive", f.TTL.Value == "ttl", failure, "records expire by ttl")
}

func checkBucket(f *Facts) []Finding {
	c := check{"bucket", f.BucketName}
	if t := f.Bucket.Failure; t != nil {
		return []Finding{c.unchecked(t, "s3:ListBucket", "check its name and region; the messages of a deleted bucket are lost")}
	}
	public, tls := check{"bucket.public", f.BucketName}, check{"bucket.tls", f.BucketName}
	open := public.bad(Fail, fmt.Sprintf("aws s3api put-public-access-block --bucket %s --public-access-block-configuration "+
		"BlockPublicAcls=true,IgnorePublicAcls=true,BlockPublicPolicy=true,RestrictPublicBuckets=true", f.BucketName), "public access is not blocked")
	pair := check{"bucket.table", f.BucketName}
	out := []Finding{
		c.ok("exists"),
		pair.expect(f.Pair.Failure, "dynamodb:GetItem, dynamodb:Query and s3:GetObject", f.Pair.Value == "",
			pair.bad(Fail, "use the table and the bucket of one deployment ("+manual.Link("docs/guides/aws-recovery.md#one-bucket-for-each-table")+")", "%s", f.Pair.Value), "belongs to the table"),
		public.expect(ignoreAbsent(f.Blocked.Failure), "s3:GetBucketPublicAccessBlock", f.Blocked.Value, open, "public access is blocked"),
		checkBucketEncryption(f),
		tls.expect(ignoreAbsent(f.Policy.Failure), "s3:GetBucketPolicy", deniesPlainHTTP(f.Policy.Value, f.BucketName), allowsHTTP(f, tls), "plain HTTP is denied"),
	}
	return slices.Concat(out, checkTableGate(f), checkVersions(f), []Finding{checkLifecycle(f)})
}

// allowsHTTP returns the finding for a bucket that does not deny plain HTTP. put-bucket-policy replaces the whole
// policy, so the fix suggests that command only if the bucket has no policy.
func allowsHTTP(f *Facts, c check) Finding {
	partition := "aws"
	if parts := strings.Split(f.Caller.Value.ARN, ":"); len(parts) > 1 {
		partition = parts[1]
	}
	arn := "arn:" + partition + ":s3:::" + f.BucketName
	statement := fmt.Sprintf(`{"Effect":"Deny","Principal":{"AWS":"*"},"Action":"s3:*","Resource":["%[1]s","%[1]s/*"],"Condition":{"Bool":{"aws:SecureTransport":"false"}}}`, arn)
	if f.Policy.Value != "" {
		return c.bad(Warn, "add this statement to the bucket's policy: "+statement, "its policy allows plain HTTP")
	}
	return c.bad(Warn, fmt.Sprintf(`aws s3api put-bucket-policy --bucket %s --policy '{"Version":"2012-10-17","Statement":[%s]}'`, f.BucketName, statement),
		"it has no policy that denies plain HTTP")
}

// ignoreAbsent returns nil for an absent setting, which has its default value.
func ignoreAbsent(t *LookupError) *LookupError {
	if t != nil && t.Kind == Absent {
		return nil
	}
	return t
}

// stringList is a policy field that holds either one string or a list of strings.
type stringList []string

// UnmarshalJSON accepts a string or a list of strings.
func (w *stringList) UnmarshalJSON(data []byte) error {
	var single string
	if json.Unmarshal(data, &single) == nil {
		*w = stringList{single}
		return nil
	}
	return json.Unmarshal(data, (*[]string)(w))
}

// deniesPlainHTTP reports whether a policy denies all requests that do not use TLS.
func deniesPlainHTTP(policy, bucket string) bool {
	var doc struct {
		Statement []struct {
			Effect    string
			Principal json.RawMessage
			Action    stringList
			Resource  stringList
			Condition map[string]map[string]any
		}
	}
	if json.Unmarshal([]byte(policy), &doc) != nil {
		return false
	}
	for _, s := range doc.Statement {
		if s.Effect != "Deny" || !slices.Contains(s.Action, "s3:*") && !slices.Contains(s.Action, "*") {
			continue
		}
		if p := strings.ReplaceAll(string(s.Principal), " ", ""); p != `"*"` && p != `{"AWS":"*"}` && p != `{"AWS":["*"]}` {
			continue
		}
		if !slices.ContainsFunc(s.Resource, func(r string) bool { return r == "*" || strings.HasSuffix(r, ":"+bucket+"/*") }) {
			continue
		}
		for key, value := range s.Condition["Bool"] {
			if len(s.Condition) == 1 && len(s.Condition["Bool"]) == 1 && strings.EqualFold(key, "aws:SecureTransport") && (fmt.Sprint(value) == "false" || fmt.Sprint(value) == "[false]") {
				return true
			}
		}
	}
	return false
}

// checkLifecycle looks for rules that expire message objects, which would lose acknowledged messages, and for a rule
// that aborts incomplete uploads.
func checkLifecycle(f *Facts) Finding {
	c := check{"bucket.lifecycle", f.BucketName}
	if t := ignoreAbsent(f.Lifecycle.Failure); t != nil {
		return c.unchecked(t, "s3:GetLifecycleConfiguration", "")
	}
	aborts := false
	var warning *Finding
	for _, r := range f.Lifecycle.Value {
		if !r.Enabled {
			continue
		}
		aborts = aborts || r.AbortDays > 0 && r.Prefix == ""
		if r.ExpireDays == 0 {
			continue
		}
		if slices.ContainsFunc([]string{blob.PrefixBatches, blob.PrefixSegments, blob.PrefixFiles}, r.overlaps) {
			return c.bad(Fail, fmt.Sprintf("remove the rule %q from the bucket now", r.ID), "rule %q deletes messages after %d days (prefix %q)", r.ID, r.ExpireDays, r.Prefix)
		}
		if !r.overlaps(blob.PrefixUploads) {
			continue
		}
		found := c.bad(Warn, "make sure that no topic keeps messages for so long (see uploadExpiryDays in "+manual.Link("docs/reference/aws.md#settings")+")", "rule %q deletes uploads after %d days, including those of messages", r.ID, r.ExpireDays)
		warning = &found
	}
	switch {
	case warning != nil:
		return *warning
	case !aborts:
		return c.bad(Warn, "add a lifecycle rule to the bucket that aborts incomplete multipart uploads after a day", "incomplete multipart uploads are kept forever and cost money")
	}
	return c.ok("removes incomplete uploads, keeps messages")
}

// overlaps reports whether the rule applies to some or all of the objects under prefix.
func (r Rule) overlaps(prefix string) bool {
	return strings.HasPrefix(prefix, r.Prefix) || strings.HasPrefix(r.Prefix, prefix)
}
