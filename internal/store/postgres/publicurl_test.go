package postgres

import "testing"

func TestPublicURLKeepsWhatSelectsTheDataButNoSecret(t *testing.T) {
	for connection, want := range map[string]string{
		"postgres://app:s3cr3t@a,b:6432/db":                                                "postgres://app@a:5432,b:6432/db",
		"postgres://app@a/db?password=s3cr3t&sslpassword=s3cr3t&sslmode=require":           "postgres://app@a:5432/db?sslmode=require",
		"postgres://me%40corp@a/my%20db?options=-c%20search_path%3Dqueue":                  "postgres://me%40corp@a:5432/my%20db?search_path=queue",
		"host=/run/pg user=app password='x sslkey=s3cr3t' search_path=q sslmode = disable": "postgres://app@/app?host=%2Frun%2Fpg&port=5432&search_path=q&sslmode=disable",
	} {
		if got := PublicURL(connection); got != want || PublicURL(got) != want {
			t.Errorf("%s: got %s, which leads to %s, want %s", connection, got, PublicURL(got), want)
		}
	}
}
