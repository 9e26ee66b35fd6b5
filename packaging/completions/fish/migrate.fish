# fish completion of migrate; made by packaging/completion.py
complete -c migrate -f
complete -c migrate -l json -d 'print facts as one JSON object'
complete -c migrate -s h -d 'show this help and exit'
complete -c migrate -l help -d 'show this help and exit'
complete -c migrate -l version -d 'show program'\''s version number and exit'
complete -c migrate -l stats -d 'print how long it was frozen, bytes sent, total time, and how it was copied'
complete -c migrate -a 'home balance checkpoint chkstop chkexit (ls /run/openmosix/hpc/nodes 2>/dev/null) (__fish_complete_pids)'
complete -c migrate -n '__fish_seen_subcommand_from checkpoint chkstop chkexit' -F
