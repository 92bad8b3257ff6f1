// Package kill is the durability loop: it loads a server, ends it with kill -9 at random moments,
// starts it again on the same data, and checks that it kept what it had acknowledged.
//
// Non-goals: power loss (the embedded drivers' own tests cut unsynced bytes), speed.
package kill
