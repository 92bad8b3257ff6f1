package doctor

import (
	"cmp"
	"slices"

	"github.com/spillway-mq/spillway/internal/aws/deployed"
	"github.com/spillway-mq/spillway/internal/lib/awsarn"
)

func checkBucketEncryption(f *Facts) Finding {
	c := check{"bucket.encryption", f.BucketName}
	if t := ignoreAbsent(f.Encryption.Failure); t != nil {
		return c.unchecked(t, "s3:GetEncryptionConfiguration", "")
	}
	if f.Encryption.Value == "" {
		return c.bad(Warn, fixRedeploy(f), "encryption is not configured")
	}
	return checkKey(f, c, f.BucketKey, f.Encryption.Value)
}

// checkKey compares the KMS key of the table or the bucket with the stack's settings. fallback describes the encryption if there
// is no key. Whether the roles may use the key is part of checkRights.
func checkKey(f *Facts, c check, key, fallback string) Finding {
	stack, encryption := f.Stack.Value, cmp.Or(key, fallback)
	switch {
	case !stack.HasSettings, key == "" && stack.Key == "", stack.Key != "" && deployed.HasKey([]string{stack.Key}, key):
		return c.ok("%s", encryption)
	case key != "" && !deployed.HasKey(stack.Keys, key):
		return c.bad(Warn, "deploy with the key's ARN in "+stack.Manager.Setting(deployed.KeySetting)+" or previousKmsKeys, which lets the functions use it",
			"encrypted with the KMS key %s, which the stack's settings do not name", key)
	case stack.Key == "" && !stack.CreatedStore:
		return c.ok("%s", encryption)
	case !stack.CreatedStore:
		return c.bad(Warn, "change its encryption yourself, because the stack does not modify a reused table or bucket",
			"its own encryption (%s) differs from the stack's kmsKey", encryption)
	}
	return c.bad(Warn, "undo the manual change, which CloudFormation's drift detection shows", "its encryption (%s) differs from the stack's kmsKey", encryption)
}

// KeyRight lists the actions that a function needs on a KMS key, through the service dynamodb or s3.
type KeyRight struct {
	Key, Service string
	Actions      []string
}

// KeyRightsOf returns what a function needs for the keys of the table and the bucket, and for those of older objects. It leaves out
// a key whose ARN is unknown.
func KeyRightsOf(f *Facts, fn Function) (rights []KeyRight) {
	const decrypt, generate = "kms:Decrypt", "kms:GenerateDataKey"
	// A key that the settings do not name may be the one that AWS manages for DynamoDB, which needs no rights.
	if key := f.Table.Value.KMSKey; slices.Contains(f.Stack.Value.Keys, key) {
		rights = append(rights, KeyRight{key, "dynamodb", []string{decrypt}})
	}
	may := func(action string) bool {
		return slices.ContainsFunc(ExpectedOf(fn).Rights, func(r Right) bool { return slices.Contains(r.Actions, action) })
	}
	keys := f.Stack.Value.Keys
	if awsarn.IsKMSKey(f.BucketKey) && !slices.Contains(keys, f.BucketKey) {
		keys = append(slices.Clone(keys), f.BucketKey)
	}
	for _, key := range keys {
		switch {
		case may("s3:PutObject") && deployed.HasKey([]string{key}, cmp.Or(f.Stack.Value.Key, f.BucketKey)):
			rights = append(rights, KeyRight{key, "s3", []string{decrypt, generate}})
		case may("s3:GetObject"):
			rights = append(rights, KeyRight{key, "s3", []string{decrypt}})
		}
	}
	return rights
}
