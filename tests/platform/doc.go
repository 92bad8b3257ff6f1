// Package platform is the smoke test that runs the built program on every operating system and architecture. It covers what
// differs between them: syncing, locking, replacing, truncating and removing files, paths, and running a shell.
//
// The test builds the program, unless SPILLWAY_TEST_PROGRAM is the absolute path of one. If SPILLWAY_TEST_QEMU is set, that
// emulator runs the program.
//
// Pitfall: the test itself runs on Windows too, so it can use no Unix program, and no signal other than a kill.
package platform
