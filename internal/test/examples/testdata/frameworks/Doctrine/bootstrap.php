<?php
require 'Doctrine/ORM/autoload.php';
require 'Symfony/Component/Cache/autoload.php';
require __DIR__ . '/src/entities/Order.php';
require __DIR__ . '/src/events.php';

$config = Doctrine\ORM\ORMSetup::createAttributeMetadataConfiguration([__DIR__ . '/src/entities'], true);
$login = ['driver' => 'pdo_pgsql', 'user' => getenv('PGUSER'), 'dbname' => getenv('PGDATABASE')];
$entityManager = new Doctrine\ORM\EntityManager(Doctrine\DBAL\DriverManager::getConnection($login, $config), $config);

