# fish completion of omsetup; made by packaging/completion.py
complete -c omsetup -s h -d 'show this help message and exit'
complete -c omsetup -l help -d 'show this help message and exit'
complete -c omsetup -l criu-version -d 'a tested version (default: the newest), or '\''system'\'' for the distribution'\''s CRIU'
complete -c omsetup -l criu-source -d 'file or URL of CRIU'\''s source archive, instead of a download from Debian'
