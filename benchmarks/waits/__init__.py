"""What a kill costs a long task that mostly waits, and what the replay of clocks and waits costs without one."""
