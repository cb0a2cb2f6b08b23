function __ogel_names
    set -l words (commandline -opc)
    set -l at (contains -i -- -p $words; or contains -i -- --project $words)
    if set -q at[1]; and test $at[1] -lt (count $words)
        set -l project (math $at[1] + 1)
        ogel names $argv -p $words[$project] 2>/dev/null
    else
        ogel names $argv 2>/dev/null
    end
end
complete -c ogel -n 'not __fish_ogel_needs_command' -s p -l project -x -a '(__ogel_names projects)'
complete -c ogel -n '__fish_ogel_using_subcommand use tier' -f -a '(__ogel_names projects)'
complete -c ogel -n '__fish_ogel_using_subcommand project; and __fish_seen_subcommand_from url why publish drill test-restore limits delete' -f -a '(__ogel_names projects)'
complete -c ogel -n '__fish_ogel_using_subcommand psql connect exec url why diagnose upgrade rm' -f -a '(__ogel_names branches)'
complete -c ogel -n '__fish_ogel_using_subcommand compute; and __fish_seen_subcommand_from start stop status kill' -f -a '(__ogel_names branches)'
complete -c ogel -n '__fish_ogel_using_subcommand branch; and __fish_seen_subcommand_from delete rm rename reset protect unprotect expire' -f -a '(__ogel_names branches)'
complete -c ogel -n '__fish_ogel_using_subcommand branch; and __fish_seen_subcommand_from create reset' -l from -x -a '(__ogel_names branches)'
complete -c ogel -n '__fish_ogel_using_subcommand replica; and __fish_seen_subcommand_from create list ls' -f -a '(__ogel_names branches)'
complete -c ogel -n '__fish_ogel_using_subcommand replica; and __fish_seen_subcommand_from url restart delete rm' -f -a '(__ogel_names replicas)'
complete -c ogel -n '__fish_ogel_using_subcommand chaos; and __fish_seen_subcommand_from kill stop resume wipe' -f -a '(__ogel_names nodes)'
complete -c ogel -n '__fish_ogel_using_subcommand logs' -f -a '(__ogel_names logs)'
