# fish completion of openmosixmetrics; made by packaging/completion.py
complete -c openmosixmetrics -s h -d 'show this help message and exit'
complete -c openmosixmetrics -l help -d 'show this help message and exit'
complete -c openmosixmetrics -l version -d 'show program'\''s version number and exit'
complete -c openmosixmetrics -l listen -d 'address (default 127.0.0.1)'
complete -c openmosixmetrics -l port -d 'port (default 8335)'
complete -c openmosixmetrics -l certificate -d 'serve by TLS with this certificate (PEM) and its chain'
complete -c openmosixmetrics -l private-key -d 'its key (PEM)'
complete -c openmosixmetrics -l user-names -d 'count moves and CPU time by user, and name each'
