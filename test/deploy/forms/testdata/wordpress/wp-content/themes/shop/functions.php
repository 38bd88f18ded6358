<?php
// An order form, handled the way plugins handle forms, and hooks for the tests.

function add_row($text)
{
    file_put_contents(ABSPATH . 'rows', "$text\n", FILE_APPEND);
    return count(file(ABSPATH . 'rows'));
}

function place_order()
{
    check_admin_referer('place_order');
    wp_safe_redirect(home_url('/?order=' . add_row($_POST['item'])));
    exit;
}

add_action('admin_post_place_order', 'place_order');
add_action('admin_post_nopriv_place_order', 'place_order');
add_action('admin_post_nopriv_pay', function () {
    add_row($_POST['item']);
    status_header(201);
});
add_action('comment_post', fn ($id) => add_row(get_comment($id)->comment_content));

// All test visitors have the same IP address, so WordPress would throttle their comments.
add_filter('wp_is_comment_flood', '__return_false', 99);

add_action('init', function () {
    if (isset($_GET['login'])) {
        $name = uniqid('user');
        wp_set_auth_cookie(wp_create_user($name, 'password', "$name@example.com"));
        exit('Signed in');
    }
});
