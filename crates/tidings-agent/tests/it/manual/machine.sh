# The shell of one simulated machine. simulated_machines.rs starts it and sends it commands.
#
# Each request on stdin has two NUL-terminated fields: a line count and the command. If the line count is
# empty, the command runs until it exits. Otherwise it keeps running in the background, and only that many
# lines of its output are read.
#
# For each request, the script prints the exit code, or 0 for a command that keeps running. The output of
# the Nth command goes to $OUTPUT_DIR/N, and its stderr to $OUTPUT_DIR/N.errors.

# Job control makes background commands behave as they do in a reader's interactive shell.
set -m
command_count=0
while IFS= read -r -d '' max_lines && IFS= read -r -d '' command; do
    output_file=$OUTPUT_DIR/$((command_count += 1))
    if [ -z "$max_lines" ]; then
        eval "$command" >"$output_file" 2>"$output_file.errors" </dev/null
        echo "$?"
    else
        mkfifo "$output_file.pipe"
        { eval "$command"; } >"$output_file.pipe" 2>"$output_file.errors" </dev/null &
        # Descriptor 3 keeps the pipe open after `head` exits, so that the command gets no SIGPIPE.
        exec 3<"$output_file.pipe"
        head -n "$max_lines" <&3 >"$output_file"
        echo 0
    fi
done
