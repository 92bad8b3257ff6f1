package cloud

import "github.com/aws/aws-sdk-go-v2/aws"

// LongLived wraps a provider as Open does.
func LongLived(p aws.CredentialsProvider) aws.CredentialsProvider {
	return &longLived{cache: aws.NewCredentialsCache(p)}
}
