// Package watchdog ends the commands of a program that has died, and keeps them from seeing the end of a pipe whose
// content is incomplete.
//
// A pipe cannot report an error: its reader sees a normal end as soon as the last write end is closed, also when the
// writer was killed. So a second process, the watchdog, holds a copy of the write end. It closes that copy only when
// the content is complete or the pipe has no reader. If the writer disappears, the watchdog kills the command's process
// group. A reader that has left that group, as timeout(1) does, keeps waiting for input.
//
// One watchdog serves all commands of a program. It is the program itself, started with Argument when it is first
// needed, and it exits after the program. Windows has no watchdog.
package watchdog

// Argument is the only argument of the watchdog process. A program that gets it must call Run and nothing else.
const Argument = "__watchdog"
