# fish completion of mostime; made by packaging/completion.py
complete -c mostime -l json -d 'print facts as one JSON object'
complete -c mostime -s h -d 'show this help and exit'
complete -c mostime -l help -d 'show this help and exit'
complete -c mostime -l version -d 'show program'\''s version number and exit'
complete -c mostime -x -a '(__fish_complete_subcommand)'
